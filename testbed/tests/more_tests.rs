//! Tells the user of `cargo test` how to run the tests that it leaves out. Each crate that has such
//! tests lists this program.

fn main() {
    eprintln!(
        "
`cargo test` leaves out the tests that need a server or a JDK, or that take long:
  cargo x test         adds the end-to-end tests of the main paths
  cargo x test NAME    runs the tests whose names contain NAME
  cargo x test --all   runs every test
"
    );
}
