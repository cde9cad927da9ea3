//! Export and import with a plain HTTP client.

use crate::prelude::*;

#[tokio::test]
async fn whole_file_is_imported_and_a_failed_export_breaks_the_response() {
    let served = standalone(&[], |node| node).await;
    let import = async |query: &str, body: String| {
        served.call(Method::POST, &format!("/api/v1/import?{query}"), Some(ROOT), body.into()).await
    };
    let line = |key: &str| {
        format!(r#"{{"kind":"notes","key":"{key}","name":"Noted","payload":{{"text":"t"}}}}"#)
            + "\n"
    };
    let file = line("b") + &line("a") + &line("b");
    let rejected = import("", file.clone() + "{}").await;
    assert_eq!(rejected.status, 400);
    assert_eq!(rejected.body["message"], "line 4: `kind` is missing; nothing was imported");
    let unsorted = import("step=write", file.clone()).await;
    assert_eq!(unsorted.body["bad_lines"][0]["line"], 2);
    assert_eq!(import("step=write&dry_run=true", file.clone()).await.status, 400);
    for (query, events) in [("dry_run=true", 3), ("reason=test", 3), ("", 0)] {
        assert_eq!(import(query, file.clone()).await.body["events"], events, "{query}");
    }

    let export = served.get("/api/v1/export?kind=notes&key=b").await;
    assert!(export.as_str().unwrap().ends_with("{\"export\":\"end\",\"lines\":2}\n"), "{export}");
    assert_eq!(served.get_as(Some(ROOT), "/api/v1/export?since=1").await.status, 400);
    served.admin.announce_stop();
    let request = served.request(Method::GET, "/api/v1/export", Some(ROOT));
    let mut body = served.open(request).await.into_body();
    let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
    assert!(first.starts_with(b"{\"export\":\"failed\""), "{first:?}");
    assert!(body.collect().await.is_err());
    served.node.shutdown().await;
}
