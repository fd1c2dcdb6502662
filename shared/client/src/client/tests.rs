//! Tests which error a call reports when its retries run out. No request leaves the process.

use std::cell::Cell;

use tidewire_proto::admin::v1::ErrorDetail;
use tidewire_proto::convert::status;

use super::*;
use crate::Admin;

/// Fails the first attempt with "no leader", and the second with `late` once the deadline passes.
async fn cut_short(late: Option<Status>) -> Failure {
    let channel = |url: &'static str| (url.to_owned(), Channel::from_static(url).connect_lazy());
    let endpoints = ["http://a.invalid:1", "http://b.invalid:1", "http://c.invalid:1"];
    let client = Client::new(endpoints.map(channel).to_vec(), "test", None);
    let attempts = Cell::new(0);
    let send = async |_: &mut Admin, _: Request<()>| -> Result<Response<()>, Status> {
        if attempts.replace(attempts.get() + 1) == 0 {
            let (code, message) = ("unavailable".into(), "no leader".into());
            let detail =
                ErrorDetail { code, message, remedy: "start c2".into(), ..Default::default() };
            return Err(status(Code::Unavailable, &detail));
        }
        let Some(late) = late.clone() else { return std::future::pending().await };
        tokio::time::sleep(CALL_TIMEOUT).await;
        Err(late)
    };
    let failure = client.without_endpoint_check().call("cluster", (), send).await.unwrap_err();
    assert_eq!(attempts.get(), 2, "nothing is sent after the deadline");
    failure
}

#[tokio::test(start_paused = true)]
async fn deadline_during_a_retry_keeps_the_earlier_error() {
    for late in [None, Some(Status::cancelled("Timeout expired"))] {
        let failure = cut_short(late).await;
        assert_eq!((&*failure.message, failure.remedy.text()), ("no leader", "start c2"));
        assert_eq!((failure.exit, &*failure.code), (Exit::Unreachable, "unknown_outcome"));
    }
}
