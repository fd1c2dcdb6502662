//! Tests which failures a call retries, and which error it reports.

use std::cell::Cell;

use h2::Reason;
use tidewire_proto::admin::v1::{ClusterStatusRequest, ErrorDetail};
use tidewire_proto::convert::status;
use tokio::net::TcpListener;
use tonic::Code;

use super::*;
use crate::{Admin, ExitStatus};

/// Fails the first attempt with "no leader", and the second with `late` once the deadline passes.
async fn cut_short(late: Option<Status>) -> CommandError {
    let channel = |url: &'static str| (url.to_owned(), Channel::from_static(url).connect_lazy());
    let endpoints = ["http://a.invalid:1", "http://b.invalid:1", "http://c.invalid:1"];
    let client = AdminClient::new(endpoints.map(channel).to_vec(), "test", None);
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
        assert_eq!((failure.exit, &*failure.code), (ExitStatus::Unreachable, "unknown_outcome"));
    }
}

/// Connects to a server that resets the first request, and answers later ones with an internal
/// error.
async fn reset_once(reason: Reason) -> AdminClient {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (socket, _) = listener.accept().await.unwrap();
        let mut connection = h2::server::handshake(socket).await.unwrap();
        let (_, mut first) = connection.accept().await.unwrap().unwrap();
        first.send_reset(reason);

        while let Some(Ok((_, mut later))) = connection.accept().await {
            later.send_response(Status::internal("answered").into_http(), true).unwrap();
        }
    });

    let channel = Channel::from_shared(url.clone()).unwrap().connect_lazy();
    AdminClient::new(vec![(url, channel)], "test", None)
}

/// A coordinator that stops gives `NO_ERROR` as the reason.
const RESET_REASONS: [Reason; 4] =
    [Reason::NO_ERROR, Reason::INTERNAL_ERROR, Reason::ENHANCE_YOUR_CALM, Reason::CANCEL];

#[tokio::test]
async fn http2_error_is_retried_but_an_internal_error_of_the_coordinator_is_not() {
    for reason in RESET_REASONS {
        let client = reset_once(reason).await;
        let attempts = Cell::new(0);
        let send = async |admin: &mut Admin, request| {
            attempts.set(attempts.get() + 1);
            admin.cluster_status(request).await
        };

        let failure = client.call("cluster", ClusterStatusRequest {}, send).await.unwrap_err();
        assert_eq!(
            (failure.exit, &*failure.message),
            (ExitStatus::Failed, "answered"),
            "{reason:?}"
        );
        assert_eq!(attempts.get(), 2, "{reason:?}");
    }
}

#[tokio::test]
async fn http2_error_of_a_call_that_cannot_be_repeated_has_an_unknown_outcome() {
    for reason in RESET_REASONS {
        let client = reset_once(reason).await;
        let call = client.call_once("cluster", ClusterStatusRequest {}, Admin::cluster_status);

        let CommandError { exit, code, .. } = call.await.unwrap_err();
        assert_eq!((exit, &*code), (ExitStatus::Unreachable, "unknown_outcome"), "{reason:?}");
    }
}
