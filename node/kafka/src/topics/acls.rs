//! Reads and creates ACLs (Kafka 0.11 or later).

use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_copy::Acl;
use tidewire_copy::cutover::ClusterAcls;
use tidewire_copy::facts::AclOperation;
use tidewire_delivery::acl_command::AclResource;
use tidewire_shared::Fault;

use super::KafkaAdmin;
use crate::fault::KafkaError;

const ACLS_PER_REQUEST: usize = 500;

/// The operations that affect read access.
const READ_OPERATIONS: [AclOperation; 4] =
    [AclOperation::All, AclOperation::Read, AclOperation::Describe, AclOperation::DescribeConfigs];

const OBJECT: &str = "ACLs";

impl KafkaAdmin {
    /// Returns the ACLs that affect read access to topics. The list is also empty if the brokers
    /// have no authorizer or the user does not have Describe on the cluster.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable.
    pub fn acls(&self, timeout: Duration) -> Result<Vec<Acl>, Fault> {
        self.acls_of(AclResource::Topic, &READ_OPERATIONS, timeout)
    }

    /// Returns the ACLs that producers and consumers need.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable. Also fails if brokers that may have an authorizer list
    /// no ACLs, because librdkafka reports a refusal in the same way.
    pub fn client_acls(&self, timeout: Duration) -> Result<ClusterAcls, Fault> {
        let operations = [AclOperation::All, AclOperation::Read, AclOperation::Write];
        let mut acls = ClusterAcls::new();
        for resource in [AclResource::Topic, AclResource::Group, AclResource::TransactionalId] {
            acls.insert(resource, self.acls_of(resource, &operations, timeout)?);
        }

        if acls.values().all(Vec::is_empty) && self.may_have_authorizer(timeout) {
            let side = self.settings.side();
            let message =
                "returned no ACLs: either none exist, or the task's user may not describe them";
            return Err(Fault::new(side.state(), format!("{} brokers", side.as_str()), message)
                .remedy(format!(
                    "grant the task's user Describe on the {} cluster",
                    side.as_str()
                )));
        }
        Ok(acls)
    }

    /// Returns `false` only if a broker reports an empty `authorizer.class.name`.
    fn may_have_authorizer(&self, timeout: Duration) -> bool {
        let Some(broker) = self.client.any_broker(timeout) else { return true };
        let class = self.client.broker_setting(broker, "authorizer.class.name", timeout);
        class.is_none_or(|class| !class.is_empty())
    }

    fn acls_of(
        &self,
        resource: AclResource,
        operations: &[AclOperation],
        timeout: Duration,
    ) -> Result<Vec<Acl>, Fault> {
        let deadline = Instant::now() + timeout;
        let mut acls = Vec::new();
        for operation in operations {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let result = self.client.acls(resource, *operation, remaining);
            acls.extend(result.map_err(|error| self.acl_fault(&error))?);
        }
        Ok(acls)
    }

    /// Creates ACLs. Existing ACLs are unaffected.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable or the user is not authorized to alter ACLs.
    pub fn add_acls(&self, acls: &[Acl], timeout: Duration) -> Result<(), Fault> {
        let deadline = Instant::now() + timeout;
        for acls in acls.chunks(ACLS_PER_REQUEST) {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let added = self.client.add_topic_acls(acls, remaining);
            added.map_err(|error| self.acl_fault(&error))?;
        }
        Ok(())
    }

    fn acl_fault(&self, error: &KafkaError) -> Fault {
        let side = self.settings.side();
        match error.code {
            Code::ClusterAuthorizationFailed => {
                error.fault_at(side, OBJECT).remedy("grant the task's user Alter on the cluster")
            }
            Code::SecurityDisabled => {
                Fault::new(side.state(), OBJECT, "the brokers have no authorizer configured")
                    .remedy("remove syncAcls, or set authorizer.class.name on the brokers")
            }
            Code::UnsupportedFeature | Code::UnsupportedVersion => {
                Fault::new(side.state(), OBJECT, "brokers before 0.11 do not support the ACL API")
                    .remedy("remove syncAcls and create the ACLs for the target topics manually")
            }
            _ => self.fault(error),
        }
    }
}
