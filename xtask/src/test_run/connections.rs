//! The runner's side of `tidewire_testbed::admission`: admits cluster tests, and receives their
//! reports.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Context, Result};
use tidewire_testbed::admission::TestReport;

/// The connection of each cluster test, by its name.
#[derive(Default)]
pub(super) struct TestConnections {
    /// The tests that have not begun.
    waiting: BTreeMap<String, UnixStream>,
    /// The running tests, each with the part of its report that has arrived.
    admitted: BTreeMap<String, (UnixStream, Vec<u8>)>,
}

impl TestConnections {
    /// Reads the name of a test that has connected.
    pub(super) fn add(&mut self, connection: UnixStream) -> Result<()> {
        connection.set_nonblocking(false)?;
        // The test sends nothing after its name until it is admitted.
        let name = BufReader::new(&connection).lines().next();
        self.waiting.insert(name.context("a test closed its connection")??, connection);
        Ok(())
    }

    /// Lets a test begin.
    pub(super) fn admit(&mut self, test: &str) -> Result<()> {
        let connection = self.waiting.remove(test);
        let mut connection = connection.with_context(|| format!("{test} has not connected"))?;
        // If the program has crashed, its exit status shows that.
        drop(connection.write_all(b"\n"));
        connection.set_nonblocking(true)?;
        self.admitted.insert(test.to_owned(), (connection, Vec::new()));
        Ok(())
    }

    /// Returns the reports of the tests that have ended since the last call.
    pub(super) fn take_reports(&mut self) -> Vec<(String, TestReport)> {
        let closed = self.admitted.extract_if(.., |_, (connection, received)| {
            let read = connection.read_to_end(received);
            !read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        });

        let mut reports = Vec::new();
        for (test, (_, received)) in closed {
            // A crash closes the connection without a complete report, so the test has no result.
            if let Ok(report) = serde_json::from_slice(&received) {
                reports.push((test, report));
            }
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;

    use super::*;

    fn admitted(connections: &mut TestConnections, name: &str) -> UnixStream {
        let (mut test, runner) = UnixStream::pair().unwrap();
        writeln!(test, "{name}").unwrap();
        connections.add(runner).unwrap();
        connections.admit(name).unwrap();
        test.read_exact(&mut [0]).unwrap();
        test
    }

    #[test]
    fn only_a_complete_report_is_a_result() {
        let mut connections = TestConnections::default();
        let mut failed = admitted(&mut connections, "failed");
        let mut crashed = admitted(&mut connections, "crashed");
        let report = serde_json::to_vec(&TestReport::Failed { message: "why".into() }).unwrap();
        let (start, end) = report.split_at(5);

        failed.write_all(start).unwrap();
        crashed.write_all(start).unwrap();
        crashed.shutdown(Shutdown::Write).unwrap();
        assert!(connections.take_reports().is_empty());

        failed.write_all(end).unwrap();
        failed.shutdown(Shutdown::Write).unwrap();
        let reports = connections.take_reports();
        assert!(
            matches!(&reports[..], [(test, TestReport::Failed { message })] if test == "failed" && message == "why"),
            "{reports:?}"
        );
        assert!(connections.take_reports().is_empty());
    }
}
