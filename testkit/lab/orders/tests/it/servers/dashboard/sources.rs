//! A source and its dead letters.

use duractor::broker::{
    Bounds, Broker, BrokerError, BrokerFuture, Fetched, Message, Record, Source,
};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use orders::account::Deposit;

use super::Standalone;
use crate::prelude::*;

const RECORDS: u64 = 41;

/// A broker whose one partition has only records that are not JSON.
struct Malformed;

impl Broker for Malformed {
    fn partitions<'a>(&'a self, _: &'a str) -> BrokerFuture<'a, u32> {
        Box::pin(async { Ok(1) })
    }

    fn bounds<'a>(&'a self, _: &'a str, _: u32) -> BrokerFuture<'a, Bounds> {
        Box::pin(async { Ok(Bounds { first: 0, end: RECORDS, topic_id: None }) })
    }

    fn read(&self, _: &str, _: u32, from: u64) -> BoxStream<'static, Result<Fetched, BrokerError>> {
        let records = (from..RECORDS).map(|offset| {
            let mut record = Record::default();
            (record.offset, record.key, record.value) =
                (offset, Some("ada".into()), Some("?".into()));
            Fetched::Record(record)
        });
        stream::iter(records.chain([Fetched::End(RECORDS)]).map(Ok))
            .chain(stream::pending())
            .boxed()
    }

    fn publish<'a>(&'a self, topic: &'a str, _: Vec<Message>) -> BrokerFuture<'a, ()> {
        Box::pin(async { Err(BrokerError::NotFound(topic.to_owned())) })
    }
}

#[tokio::test]
#[ignore = "needs chromium and chromedriver; .ci/servers installs them"]
async fn every_dead_letter_can_be_reached() {
    let source = Source::json::<Accounts, Deposit>(Malformed, "deposits");
    let (server, browser) = Standalone::start(|node| node.register(Accounts).source(source)).await;
    let lists_offsets = async |offsets: std::ops::Range<u64>| {
        let offsets: Vec<_> = offsets.map(|it| it.to_string()).collect();
        browser.lists(".card .view td:nth-child(2)", &offsets).await;
    };

    browser.visit("sources").await;
    lists_offsets(0..25).await;
    browser.lists(".pager a", &["Next", "Next"]).await;
    browser.press("footer .pager a", "Next").await;
    lists_offsets(25..RECORDS).await;
    browser.lists(".pager a", &["Previous", "Previous"]).await;
    browser.screenshot("sources").await;

    browser.press("td button", "Discard").await;
    browser.lists("dialog h1", &["Discard offset 25 in partition 0 of deposits"]).await;
    browser.enter("dialog [name=reason]", "  ").await;
    assert_eq!(
        browser.evaluate("document.querySelector('dialog form').checkValidity()").await,
        false
    );
    browser.confirm("malformed").await;
    lists_offsets(26..RECORDS).await;

    browser.press(".card button", "Pause").await;
    browser.confirm("test").await;
    browser.lists("td .pill", &["paused"]).await;

    let too_far =
        format!("http://{}/api/v1/sources/deposits/dead-letters?skip=10001", server.address);
    assert_eq!(request(Method::GET, &too_far, &Value::Null).await.unwrap().0, 400);
    browser.assert_no_script_errors().await;
    server.node.shutdown().await;
}
