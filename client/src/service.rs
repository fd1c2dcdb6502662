//! The generated gRPC clients of the public services.

use tidewire_proto::transport::MESSAGE_BYTES_MAX;
use tidewire_proto::{admin, caller, drill, enroll, membership, recovery, token};
use tonic::transport::Channel;

/// A generated gRPC client. Its methods select the RPC in [`crate::AdminClient::call`].
pub trait GrpcClient {
    /// Creates a client that sends its calls over `channel`.
    fn on(channel: Channel) -> Self;
}

macro_rules! services {
    ($($name:ident = $client:ty;)+) => {$(
        #[doc = concat!("Short for [`", stringify!($client), "`].")]
        pub type $name = $client;

        impl GrpcClient for $name {
            fn on(channel: Channel) -> Self {
                Self::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
            }
        }
    )+};
}

services! {
    Admin = admin::v1::admin_service_client::AdminServiceClient<Channel>;
    Callers = caller::v1::caller_service_client::CallerServiceClient<Channel>;
    Drills = drill::v1::drill_service_client::DrillServiceClient<Channel>;
    Enrollment = enroll::v1::enrollment_service_client::EnrollmentServiceClient<Channel>;
    Membership = membership::v1::membership_service_client::MembershipServiceClient<Channel>;
    Recovery = recovery::v1::recovery_service_client::RecoveryServiceClient<Channel>;
    Tokens = token::v1::token_service_client::TokenServiceClient<Channel>;
}
