//! Reads delivered records with `task tail`.
