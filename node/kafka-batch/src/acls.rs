//! Lists ACLs. librdkafka drops the error code of a DescribeAcls response, and therefore reports a
//! refusal as an empty list.

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use tidewire_copy::Acl;
use tidewire_copy::cutover::ClusterAcls;
use tidewire_delivery::acl_command::AclResource;
use tidewire_kafka::topics::{AclOperation, KafkaAdmin};
use tidewire_kafka::{KafkaError, KafkaSettings};
use tidewire_shared::Fault;

use crate::LibrdkafkaFallback;
use crate::cluster::AnyBrokerClient;
use crate::connection::BrokerConnector;
use crate::io_thread::IoThread;

// The codes of Kafka's protocol.
const ANY: i8 = 1;
const ALLOW: i8 = 3;
const PREFIXED: i8 = 4;
const RESOURCES: [(i8, AclResource); 3] =
    [(2, AclResource::Topic), (3, AclResource::Group), (5, AclResource::TransactionalId)];
const OPERATIONS: [(i8, AclOperation); 3] =
    [(2, AclOperation::All), (3, AclOperation::Read), (4, AclOperation::Write)];

/// Returns the ACLs that producers and consumers need. Brokers without an authorizer have none.
/// If the brokers or the login need librdkafka, this function calls [`KafkaAdmin::client_acls`]
/// with `timeout`.
///
/// # Errors
/// If the ACLs are unknown, for example because the user lacks Describe on the cluster.
pub fn client_acls(cluster: &KafkaAdmin, timeout: Duration) -> Result<ClusterAcls, Fault> {
    let fallback = LibrdkafkaFallback::default();
    let response = match describe(cluster.settings(), &fallback) {
        Err(_) if fallback.reason().is_some() => return cluster.client_acls(timeout),
        response => response?,
    };

    let side = cluster.settings().side();
    let object = format!("{} brokers", side.as_str());
    let fault = || KafkaError::from_code(response.error_code).fault_at(side, &object);
    match ResponseError::try_from_code(response.error_code) {
        None => Ok(acls_in(&response)),
        Some(ResponseError::SecurityDisabled) => Ok(ClusterAcls::new()),
        Some(ResponseError::ClusterAuthorizationFailed) => Err(fault()
            .remedy(format!("grant the task's user Describe on the {} cluster", side.as_str()))),
        Some(_) => Err(fault()),
    }
}

fn describe(
    settings: &KafkaSettings,
    fallback: &LibrdkafkaFallback,
) -> Result<DescribeAclsResponse, Fault> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);

    let io = IoThread::start("acls")?;
    let mut cluster = AnyBrokerClient::new(&BrokerConnector::for_admin(settings, fallback)?)?;
    io.handle.block_on(Box::pin(cluster.call(&request, &[1])))
}

/// Converts a response. Omits the ACLs whose resource type is not in [`RESOURCES`], or whose
/// operation is not in [`OPERATIONS`].
fn acls_in(response: &DescribeAclsResponse) -> ClusterAcls {
    let mut acls = ClusterAcls::new();
    for resource in &response.resources {
        let Some(kind) = value_of_code(&RESOURCES, resource.resource_type) else { continue };
        for rule in &resource.acls {
            let Some(operation) = value_of_code(&OPERATIONS, rule.operation) else { continue };
            acls.entry(kind).or_default().push(Acl {
                name: resource.resource_name.to_string(),
                prefixed: resource.pattern_type == PREFIXED,
                principal: rule.principal.to_string(),
                host: rule.host.to_string(),
                operation,
                allows: rule.permission_type == ALLOW,
            });
        }
    }
    acls
}

fn value_of_code<T: Copy>(table: &[(i8, T)], code: i8) -> Option<T> {
    table.iter().find(|(other, _)| *other == code).map(|(_, value)| *value)
}
