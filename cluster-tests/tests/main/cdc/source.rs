//! The PostgreSQL source. After a failure there, the task must either recover without loss or
//! duplicates, or fail with an error that names the cause, the object, the data at risk and the
//! remedy.

mod catch_up;
mod connections;
mod excepted_tables;
mod heartbeats;
mod managed;
mod patroni;
mod publication_gaps;
mod read_from;
mod rewind;
mod slots;
mod stalls;
mod standbys;
mod wal;
