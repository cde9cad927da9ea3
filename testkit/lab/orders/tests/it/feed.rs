//! `GET /events`.

use duractor::tenant::Tenant;
use tokio::io::Lines;

use crate::prelude::*;

struct Feed {
    lines: Lines<BufReader<TcpStream>>,
    last_id: String,
}

impl Feed {
    /// Connects, and reads the first id. HTTP/1.0 avoids the chunked encoding.
    async fn open(service: &Service, query: &str, last_id: &str) -> Self {
        let mut stream = TcpStream::connect(service.address).await.unwrap();
        let request = format!("GET /events?{query} HTTP/1.0\r\nlast-event-id: {last_id}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut feed = Self { lines: BufReader::new(stream).lines(), last_id: String::new() };
        assert_eq!(feed.field("content-type: ").await, "text/event-stream");
        feed.last_id = feed.field("id: ").await;
        feed
    }

    async fn field(&mut self, name: &str) -> String {
        let find = async {
            loop {
                let line = self.lines.next_line().await.unwrap().unwrap();
                if let Some(value) = line.strip_prefix(name) {
                    return value.to_owned();
                }
            }
        };
        timeout(Duration::from_secs(30), find).await.unwrap()
    }

    async fn next(&mut self) -> Value {
        self.last_id = self.field("id: ").await;
        serde_json::from_str(&self.field("data: ").await).unwrap()
    }
}

async fn place(service: &Service, customer: &str) -> String {
    let reply = service.post("/orders", None, json!({ "customer": customer })).await;
    reply.json["id"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn feed_is_live_and_resumes_after_a_restart() {
    let service = Service::start().await;
    let earlier = place(&service, "earlier").await;
    let mut feed = Feed::open(&service, "", "").await;
    let connected = feed.last_id.clone();
    let other = service.node.tenant(Tenant::new("acme").unwrap()).entity::<Orders>("17").unwrap();
    other.ask(Place { customer: "hidden".into(), lines: Vec::new() }).await.unwrap().unwrap();
    let id = place(&service, "ada").await;
    let mut event = feed.next().await;
    assert!(event.as_object_mut().unwrap().remove("time_ms").is_some());
    assert_eq!(event, json!({ "order": id, "seq": 1, "type": "placed", "customer": "ada" }));

    let service = service.restart().await;
    service.post(&format!("/orders/{id}/cancel"), None, json!({ "reason": "late" })).await;
    // The header takes precedence over the parameter.
    let mut resumed = Feed::open(&service, "after=start", &feed.last_id).await;
    assert_eq!(resumed.next().await["type"], "cancelled");
    let mut resumed = Feed::open(&service, "", &connected).await;
    assert_eq!([resumed.next().await, resumed.next().await].map(|it| it["seq"].clone()), [1, 2]);

    let mut one = Feed::open(&service, &format!("after=start&order={id}"), "").await;
    assert_eq!(one.next().await["customer"], "ada");
    assert_eq!(Feed::open(&service, "after=start", "").await.next().await["order"], earlier);

    assert_eq!(code(&service.get("/events?after=7").await), (400, "bad-cursor"));
    assert_eq!(code(&service.get("/events?order=%00").await), (400, "bad-id"));
    assert_eq!(code(&service.get("/events?kind=order").await), (400, "bad-query"));
    service.stop().await;
}
