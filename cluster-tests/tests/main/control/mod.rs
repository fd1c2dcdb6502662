//! Coordinators, and the commands that operate and observe tasks of both kinds.

mod alerts;
mod api_documents;
mod cluster_identity;
mod connections;
mod drills;
mod error_reporting;
mod leader;
mod lost_coordinators;
mod membership;
mod restore;
mod rolling_upgrade;
mod size_limits;
mod task_logs;
mod task_status;
mod task_tail;
mod task_totals;
