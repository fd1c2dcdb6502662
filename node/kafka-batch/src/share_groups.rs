//! Lists share groups, and reads and sets their start offsets, for which librdkafka has no
//! requests.

pub(crate) mod describe;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use describe::{DescribeRequest, SharePartition};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, FindCoordinatorRequest,
    GroupId, ListGroupsRequest,
};
use tidewire_copy::GroupMembership;
use tidewire_kafka::topics::GroupOffset;
use tidewire_kafka::{KafkaError, KafkaSettings};
use tidewire_shared::{Fault, FaultKind};

use crate::LibrdkafkaFallback;
use crate::cluster::{AnyBrokerClient, topic_name};
use crate::connection::{ApiRequest, BrokerAddress, BrokerConnection, BrokerConnector};
use crate::io_thread::IoThread;

/// A client for the share groups of one cluster. It connects at its first request, and sends one
/// request at a time.
#[derive(Debug)]
pub struct ShareGroups {
    settings: KafkaSettings,
    /// The connections and their I/O thread. Absent before the first request and after an error.
    session: Mutex<Option<(Session, IoThread)>>,
}

#[derive(Debug)]
struct Session {
    connector: Arc<BrokerConnector>,
    cluster: AnyBrokerClient,
    /// The open connections, by broker ID.
    connections: BTreeMap<i32, BrokerConnection>,
}

impl ShareGroups {
    /// Creates a client without connecting.
    #[must_use]
    pub fn new(settings: &KafkaSettings) -> Self {
        Self { settings: settings.clone(), session: Mutex::new(None) }
    }

    /// Lists the share groups that the user can describe.
    ///
    /// # Errors
    /// `Configuration` if the brokers or the login do not support the request. Also fails if any
    /// broker is unreachable.
    pub fn list(&self) -> Result<BTreeMap<String, GroupMembership>, Fault> {
        let request = ListGroupsRequest::default().with_types_filter(vec!["share".into()]);
        self.with_session(async |session| {
            let mut groups = BTreeMap::new();
            for (broker, address) in session.cluster.metadata(Vec::new()).await?.brokers {
                let response = session.call(broker, &address, &request, &[5]).await?;
                KafkaError::check(response.error_code)
                    .map_err(|error| error.fault_at(self.settings.side(), "share groups"))?;
                groups.extend(response.groups.iter().map(|group| {
                    let is_empty = ["Empty", "Dead"].contains(&group.group_state.as_str());
                    let membership =
                        if is_empty { GroupMembership::Empty } else { GroupMembership::Active };
                    (group.group_id.to_string(), membership)
                }));
            }
            Ok(groups)
        })
    }

    /// Returns the partitions in which a group has a start offset. A group gets a start offset with
    /// its first fetch.
    ///
    /// # Errors
    /// `SourceDenied` or `TargetDenied` without Describe on the group; otherwise as for
    /// [`Self::list`].
    pub fn partitions(&self, group: &str) -> Result<Vec<SharePartition>, Fault> {
        let all_topics = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(group_id(group))
            .with_topics(None);
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![all_topics]);
        let response = self.ask_coordinator(group, &DescribeRequest(request), &[1, 0])?;
        if response.error_code == Some(ResponseError::GroupIdNotFound.code()) {
            return Ok(Vec::new());
        }
        self.check(
            group,
            response.error_code.unwrap_or_else(|| ResponseError::UnknownServerError.code()),
        )?;
        let mut partitions = Vec::new();
        for (partition, error_code) in response.partitions {
            self.check(group, error_code)?;
            if partition.start_offset >= 0 {
                partitions.push(partition);
            }
        }
        Ok(partitions)
    }

    /// Sets start offsets, creating the group if necessary. Requires Read on the group and its
    /// topics.
    ///
    /// # Errors
    /// `TargetState` if the group has members, or is of another type; otherwise as for
    /// [`Self::partitions`].
    pub fn set_offsets(&self, group: &str, offsets: &[GroupOffset]) -> Result<(), Fault> {
        if offsets.is_empty() {
            return Ok(());
        }
        let mut by_topic = BTreeMap::<_, Vec<_>>::new();
        for GroupOffset { topic, partition, offset, .. } in offsets {
            let partition = AlterShareGroupOffsetsRequestPartition::default()
                .with_partition_index(partition.cast_signed())
                .with_start_offset(*offset);
            by_topic.entry(topic).or_default().push(partition);
        }
        let topics = by_topic.into_iter().map(|(topic, partitions)| {
            AlterShareGroupOffsetsRequestTopic::default()
                .with_topic_name(topic_name(topic))
                .with_partitions(partitions)
        });
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(group_id(group))
            .with_topics(topics.collect());
        let response = self.ask_coordinator(group, &request, &[0])?;
        self.check(group, response.error_code)?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|partition| self.check(group, partition.error_code))
    }

    fn ask_coordinator<R: ApiRequest>(
        &self,
        group: &str,
        request: &R,
        versions: &[i16],
    ) -> Result<R::Response, Fault> {
        let lookup = FindCoordinatorRequest::default().with_key(group_id(group).0);
        self.with_session(async |session| {
            let found = session.cluster.call(&lookup, &[2]).await?;
            self.check(group, found.error_code)?;
            session
                .call(
                    found.node_id.0,
                    &BrokerAddress::new(&found.host, found.port),
                    request,
                    versions,
                )
                .await
        })
    }

    /// Blocks on `call`, after connecting if there is no session. Keeps the session only if `call`
    /// succeeds. librdkafka has no requests for share groups, so an error that would cause a
    /// fallback is reported as [`Self::unsupported`].
    fn with_session<T>(
        &self,
        call: impl AsyncFnOnce(&mut Session) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let mut cached = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        let fallback = cached.as_ref().map(|(session, _)| session.connector.fallback.clone());
        let fallback = fallback.unwrap_or_default();
        let session = cached.take().map_or_else(|| self.connect(&fallback), Ok);
        let result = session.and_then(|(mut session, io)| {
            let result = io.handle.block_on(Box::pin(call(&mut session)))?;
            *cached = Some((session, io));
            Ok(result)
        });
        result.map_err(|fault| if fallback.reason().is_some() { self.unsupported() } else { fault })
    }

    fn connect(&self, fallback: &LibrdkafkaFallback) -> Result<(Session, IoThread), Fault> {
        let connector = BrokerConnector::for_admin(&self.settings, fallback)?;
        let cluster = AnyBrokerClient::new(&connector)?;
        let session = Session { connector, cluster, connections: BTreeMap::new() };
        Ok((session, IoThread::start("share-groups")?))
    }

    fn unsupported(&self) -> Fault {
        let message = "have no share groups, which need Kafka 4.2, or need a login or a certificate with \
                       which Tidewire cannot use them";
        let object = format!("{} brokers", self.settings.side().as_str());
        Fault::new(FaultKind::Configuration, object, message)
            .remedy("exclude the share groups from syncGroups")
    }

    fn check(&self, group: &str, error_code: i16) -> Result<(), Fault> {
        if error_code == 0 { Ok(()) } else { Err(self.fault(group, error_code)) }
    }

    fn fault(&self, group: &str, error_code: i16) -> Fault {
        let object = format!("share group {}", group.escape_debug());
        let fault = KafkaError::from_code(error_code).fault_at(self.settings.side(), &object);
        match ResponseError::try_from_code(error_code) {
            Some(ResponseError::NonEmptyGroup) => {
                Fault::new(FaultKind::TargetState, object, "is in use by active consumers").remedy(
                    "no action is needed if the consumers have moved to the target; otherwise stop them",
                )
            }
            Some(ResponseError::GroupIdNotFound) => {
                let message = "cannot be created: a group of another type has its name, or the brokers \
                               are older than Kafka 4.2";
                Fault::new(FaultKind::Configuration, object, message)
                    .remedy("delete the other group, or exclude this one from syncGroups")
            }
            Some(ResponseError::UnsupportedVersion) => self.unsupported(),
            Some(
                ResponseError::GroupAuthorizationFailed | ResponseError::TopicAuthorizationFailed,
            ) => fault.remedy("grant the task's user Describe and Read on the group and its topics"),
            _ => fault,
        }
    }
}

impl Session {
    async fn call<R: ApiRequest>(
        &mut self,
        broker: i32,
        address: &BrokerAddress,
        request: &R,
        versions: &[i16],
    ) -> Result<R::Response, Fault> {
        let mut connection =
            self.connector.reuse(self.connections.remove(&broker), address).await?;
        let response = connection.call(request, versions).await?;
        self.connections.insert(broker, connection);
        Ok(response)
    }
}

fn group_id(name: &str) -> GroupId {
    GroupId(name.to_owned().into())
}
