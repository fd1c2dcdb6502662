//! Tasks created through the admin API without the CLI.
