//! Coordinators, and the commands that operate and observe tasks of both kinds.

mod alerts;
mod api_clients;
mod api_documents;
mod clocks;
mod cluster_identity;
mod connections;
mod coordinator_data;
mod drills;
mod incidents;
mod leader;
mod lost_coordinators;
mod membership;
mod node_sessions;
mod periodic_jobs;
mod precheck;
mod restore;
mod rolling_upgrade;
mod size_limits;
mod supervision;
mod support;
mod task_errors;
mod task_logs;
mod task_status;
mod task_tail;
mod task_totals;
