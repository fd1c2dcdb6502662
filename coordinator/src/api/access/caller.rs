//! `CallerService`, which reports a client's identity and permissions.

use tidewire_proto::caller::v1 as pb;
use tidewire_proto::caller::v1::caller_service_client::CallerServiceClient;
use tidewire_proto::caller::v1::caller_service_server::CallerService;
use tonic::{Request, Response};

use crate::api::relay::{CallEffect, at_leader};
use crate::auth::{Caller, permitted_methods};
use crate::startup::ApiContext;

/// The `CallerService` implementation.
#[derive(Debug)]
pub(crate) struct CallerApi(pub(crate) ApiContext);

#[tonic::async_trait]
impl CallerService for CallerApi {
    async fn get_caller(
        &self,
        request: Request<pb::GetCallerRequest>,
    ) -> tonic::Result<Response<pb::Caller>> {
        let Caller::Bearer(bearer) = Caller::of(&request) else {
            let methods = permitted_methods(None).map(str::to_owned).collect();
            return Ok(Response::new(pb::Caller { methods, ..pb::Caller::default() }));
        };
        let caller = pb::Caller {
            token: bearer.token.name.to_string(),
            role: bearer.token.role.to_string(),
            methods: permitted_methods(Some(bearer.token.role)).map(str::to_owned).collect(),
        };
        // Answer on the leader, because only the leader knows that the token has not been revoked.
        at_leader(
            &self.0,
            CallEffect::Read,
            request,
            |_, _| async { Ok(caller) },
            |channel, request| async move {
                CallerServiceClient::new(channel).get_caller(request).await
            },
        )
        .await
    }
}
