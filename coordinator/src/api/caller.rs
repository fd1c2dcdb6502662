//! `CallerService`, which reports a client's identity and permissions.

use tidewire_proto::caller::v1 as pb;
use tidewire_proto::caller::v1::caller_service_server::CallerService;
use tonic::{Request, Response};

use crate::auth::{Caller, permitted_methods};

/// The `CallerService` implementation.
#[derive(Debug)]
pub(crate) struct Service;

#[tonic::async_trait]
impl CallerService for Service {
    async fn get_caller(
        &self,
        request: Request<pb::GetCallerRequest>,
    ) -> tonic::Result<Response<pb::Caller>> {
        let token = match Caller::of(&request) {
            Caller::Bearer(bearer) => Some(bearer.token),
            Caller::Anonymous | Caller::Member(_) => None,
        };
        let role = token.as_ref().map(|token| token.role);
        Ok(Response::new(pb::Caller {
            token: token.map(|token| token.name.to_string()).unwrap_or_default(),
            role: role.map(|role| role.to_string()).unwrap_or_default(),
            methods: permitted_methods(role).map(str::to_owned).collect(),
        }))
    }
}
