//! Coordinators, nodes, shard placement and certificates.

use std::collections::BTreeMap;
use std::sync::Arc;

use askama::Template;
use tidewire_client::{Admin, CommandError, Membership, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::membership::v1::{
    Certificate, ListCertificatesRequest, ListCertificatesResponse, RevokeMemberRequest,
};

use super::confirm::Confirmation;
use super::tasks;
use crate::context::{PageResult, RequestContext, redirect};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::sorting::{Headings, SortableColumns};

/// The most tasks that are shown for a node. The task list, filtered by node, shows the others.
const TASKS_PER_NODE: usize = 12;

#[derive(Template)]
#[template(path = "cluster.html")]
struct Overview<'a> {
    cx: &'a RequestContext,
    status: pb::ClusterStatusResponse,
    headings: Headings,
    /// For each node, the tasks with the numbers of their shards on it.
    placement: BTreeMap<&'a str, BTreeMap<&'a str, Vec<String>>>,
}

pub(crate) async fn overview(cx: Arc<RequestContext>) -> PageResult {
    let request = pb::ClusterStatusRequest {};
    let mut status = cx.reader().call("cluster", request, Admin::cluster_status).await?;
    status.members.sort_by(|a, b| a.id.cmp(&b.id));
    let headings = SortableColumns::new(&cx.uri, &mut status.members)
        .text("Name", |member| &member.id)
        .text("Role", |member| &member.role)
        .ranked("Status", |member| member.healthy)
        .text("Address", |member| &member.address)
        .plain("TLS")
        .number("Entries behind", |member| member.lag)
        .headings();

    let tasks = tasks::fetch(&cx).await?.tasks;
    let mut placement = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
    for task in &tasks {
        for shard in &task.shards {
            let on_node = placement.entry(&*shard.node).or_default();
            on_node.entry(&*task.name).or_default().push(shard.index.to_string());
        }
    }
    cx.render("Cluster", &Overview { cx: &cx, status, headings, placement })
}

pub(crate) async fn change_node(cx: Arc<RequestContext>) -> PageResult {
    let client = cx.worker();
    let object = format!("node {}", cx.name());
    let request = pb::NodeRequest { request_id: request_id(), name: cx.name() };
    match cx.path.get("action") {
        "drain" => {
            cx.require("DrainNode")?;
            let confirmation = Confirmation::new(&cx, "Drain node", "/cluster");
            if !confirmation.is_given() {
                return confirmation.ask([
                    "Its shards move to other nodes. No data is lost.",
                    "It receives no shards until it is resumed.",
                ]);
            }
            client.call(&object, request, Admin::drain_node).await.map(drop)
        }
        "resume" => client.call(&object, request, Admin::resume_node).await.map(drop),
        "remove" => client.call(&object, request, Admin::remove_node).await.map(drop),
        action => Err(CommandError::not_found(format!("action {action}"), "does not exist")),
    }?;
    redirect("/cluster?done=requested")
}

#[derive(Template)]
#[template(path = "certificates.html")]
struct CertificatesPage<'a> {
    cx: &'a RequestContext,
    list: ListCertificatesResponse,
    headings: Headings,
    revocation_headings: Headings,
}

impl CertificatesPage<'_> {
    /// Returns the time until which the member's certificates are revoked. The API does not say
    /// when `certificate` was issued, so it may be a later one that is valid.
    fn revoked_until(list: &ListCertificatesResponse, certificate: &Certificate) -> Option<i64> {
        if certificate.shared {
            return None;
        }
        let revocation = list.revocations.iter().find(|revocation| {
            revocation.role == certificate.role && revocation.name == certificate.name
        })?;
        Some(revocation.revoked_at_ms)
    }
}

pub(crate) async fn certificates(cx: Arc<RequestContext>) -> PageResult {
    let request = ListCertificatesRequest {};
    let mut list = cx.reader().call("certificates", request, Membership::list_certificates).await?;

    let headings = SortableColumns::new(&cx.uri, &mut list.certificates)
        .text("Member", |certificate| &certificate.name)
        .time("Expires", |certificate| certificate.expires_at_ms)
        .time("CA expires", |certificate| certificate.ca_expires_at_ms)
        .text("Renewal", |certificate| &certificate.renewal)
        .headings();
    let revocation_headings = SortableColumns::new(&cx.uri, &mut list.revocations)
        .text("Revoked member", |revocation| &revocation.name)
        .time("Revoked", |revocation| revocation.revoked_at_ms)
        .headings();
    cx.render("Certificates", &CertificatesPage { cx: &cx, list, headings, revocation_headings })
}

pub(crate) async fn revoke(cx: Arc<RequestContext>) -> PageResult {
    cx.require("RevokeMember")?;
    let [role, name] = ["role", "name"].map(|name| cx.params.get(name).to_owned());
    let object = format!("{role} {name}");
    let confirmation = Confirmation::new(&cx, "Revoke", "/certificates")
        .subject(object.clone())
        .repeating(["role", "name"]);
    if !confirmation.is_given() {
        let consequence = match role.as_str() {
            "coordinator" => {
                "It is removed from the cluster. If its CA key may have leaked, also replace the CA."
            }
            _ => "Its shards move to other nodes. No data is lost.",
        };
        return confirmation.ask([
            "It is disconnected and stops. It can return only with a new certificate.",
            consequence,
        ]);
    }
    let request = RevokeMemberRequest { request_id: request_id(), role, name };
    cx.worker().call(&object, request, Membership::revoke_member).await?;
    redirect("/certificates?done=member-revoked")
}

#[cfg(test)]
mod tests {
    use tidewire_proto::membership::v1::Revocation;

    use super::*;

    #[test]
    fn marks_only_the_named_certificate_of_a_revoked_member() {
        let revocation = Revocation {
            role: "node".to_owned(),
            name: "n1".to_owned(),
            revoked_at_ms: 5,
            by: "admin".to_owned(),
        };
        let list =
            ListCertificatesResponse { certificates: Vec::new(), revocations: vec![revocation] };
        let revoked_until = |role: &str, name: &str, shared: bool| {
            let (role, name) = (role.to_owned(), name.to_owned());
            let certificate = Certificate { role, name, shared, ..Certificate::default() };
            CertificatesPage::revoked_until(&list, &certificate)
        };
        assert_eq!(revoked_until("node", "n1", false), Some(5));
        assert_eq!(revoked_until("node", "n1", true), None);
        assert_eq!(revoked_until("node", "n2", false), None);
        assert_eq!(revoked_until("coordinator", "n1", false), None);
    }
}
