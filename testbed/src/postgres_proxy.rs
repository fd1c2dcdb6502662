//! A proxy that fails statements, or makes a real PostgreSQL server behave like a service that
//! cannot run locally. It declines TLS.

mod statement;

use std::collections::HashMap;
use std::io::{BufReader, Read, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

use anyhow::{Context as _, Result, bail, ensure};

use crate::request_faults::{Failure, Injector};
use crate::servers::free_listener;
use crate::servers::postgres::PostgresAddress;

const SSL_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();
const CANCEL_REQUEST: [u8; 4] = 80_877_102_u32.to_be_bytes();
/// A failed statement is replaced by one that refers to this name. The server thus aborts the
/// transaction as after any error, and the proxy only has to replace the error.
const UNDEFINED_NAME: &str = "injected_failure";

/// How the simulated server differs from PostgreSQL.
#[derive(Clone, Copy, Debug, Default)]
pub struct Simulation {
    /// Text to replace in startup packets and statements, with its replacement.
    pub replacements: &'static [(&'static str, &'static str)],
    /// Treats the literal `''` as NULL, as Oracle does.
    pub empty_string_is_null: bool,
}

impl Simulation {
    /// Starts a proxy for `server` that runs until the process exits, and returns its address.
    pub fn in_front_of(self, server: &PostgresAddress) -> Result<PostgresAddress> {
        self.with_injector(server, Injector::default())
    }

    /// Like [`Self::in_front_of`], with a handle that records and fails statements. A new
    /// connection is a statement of the kind `CONNECT`.
    pub fn with_injector(
        self,
        server: &PostgresAddress,
        injector: Injector,
    ) -> Result<PostgresAddress> {
        let listener = free_listener()?;
        let proxy = PostgresAddress { port: listener.local_addr()?.port(), ..server.clone() };
        let port = server.port;
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let injector = injector.clone();
                thread::spawn(move || self.serve(client, port, injector));
            }
        });
        Ok(proxy)
    }

    fn serve(self, client: TcpStream, port: u16, injector: Injector) -> Result<()> {
        let server = TcpStream::connect(("127.0.0.1", port))?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let session = Session {
            simulation: self,
            injector,
            client,
            server,
            loses_reply: AtomicBool::new(false),
            error: Mutex::default(),
        };
        thread::scope(|scope| {
            scope.spawn(|| {
                drop(session.forward_responses());
                drop(session.client.shutdown(Shutdown::Both));
            });
            let forwarded = session.forward_startup().and_then(|()| session.forward_requests());
            drop(session.server.shutdown(Shutdown::Both));
            forwarded
        })
    }

    fn rewrite(self, text: &[u8]) -> Result<String> {
        let text = String::from_utf8(text.to_vec())?;
        let text = self.replacements.iter().fold(text, |text, (from, to)| text.replace(from, to));
        Ok(if self.empty_string_is_null { empty_literals_as_null(&text) } else { text })
    }
}

/// One connection. An error in either direction closes it.
struct Session {
    simulation: Simulation,
    injector: Injector,
    client: TcpStream,
    server: TcpStream,
    loses_reply: AtomicBool,
    /// What replaces the server's error about [`UNDEFINED_NAME`].
    error: Mutex<Vec<u8>>,
}

impl Session {
    fn forward_startup(&self) -> Result<()> {
        let mut startup = read_body(&self.client)?;
        if startup == SSL_REQUEST {
            (&self.client).write_all(b"N")?;
            startup = read_body(&self.client)?;
        }
        if startup.starts_with(&CANCEL_REQUEST) {
            return write_message(&self.server, &[], &startup);
        }
        if self.gets_error(statement::CONNECT)? {
            write_message(&self.client, b"E", &statement::error(statement::CONNECT))?;
            bail!("the connection is refused");
        }
        write_message(&self.server, &[], self.simulation.rewrite(&startup)?.as_bytes())
    }

    fn forward_requests(&self) -> Result<()> {
        let mut client = BufReader::new(&self.client);
        let mut prepared = HashMap::new();
        loop {
            let (tag, body) = read_message(&mut client)?;
            let mut strings: Vec<_> = body.splitn(3, |byte| *byte == 0).map(Vec::from).collect();
            match (&tag, &mut strings[..]) {
                (b"Q", [query, ..]) => {
                    let mut sql = self.simulation.rewrite(query)?;
                    if self.gets_error(&sql)? {
                        // These end their transaction even if they fail.
                        let ends = sql.starts_with("COMMIT") || sql.starts_with("ROLLBACK");
                        let rollback = if ends { "ROLLBACK; " } else { "" };
                        sql = format!("{rollback}SELECT {UNDEFINED_NAME}");
                    }
                    *query = sql.into();
                }
                (b"P", [name, query, ..]) => {
                    let sql = self.simulation.rewrite(query)?;
                    prepared.insert(name.clone(), sql.clone());
                    *query = sql.into();
                }
                (b"B", [_portal, name, ..]) => {
                    let sql = prepared.get(name).context("unknown prepared statement")?;
                    if self.gets_error(sql)? {
                        *name = UNDEFINED_NAME.into();
                    }
                }
                _ => {}
            }

            write_message(&self.server, &tag, &strings.join(&0))?;
        }
    }

    /// Records a statement, and prepares its failure if one is due.
    fn gets_error(&self, sql: &str) -> Result<bool> {
        let received = self.injector.receive(statement::describe(sql));
        let injects = |failure| self.injector.injects(&received, failure);
        ensure!(!injects(Failure::LostRequest), "the request is lost");
        self.loses_reply.fetch_or(injects(Failure::LostReply), Ordering::SeqCst);
        let gets_error = injects(Failure::Error);
        if gets_error {
            *self.error.lock().unwrap_or_else(PoisonError::into_inner) = statement::error(sql);
        }
        Ok(gets_error)
    }

    fn forward_responses(&self) -> Result<()> {
        let mut server = BufReader::new(&self.server);
        loop {
            let (tag, mut body) = read_message(&mut server)?;
            // After CommandComplete, ErrorResponse, Authentication or CopyBothResponse, the server
            // has acted. Rows before them pass, so the client may have a part of the result.
            let has_acted = matches!(&tag, b"C" | b"E" | b"R" | b"W");
            ensure!(!(has_acted && self.loses_reply.load(Ordering::SeqCst)), "the reply is lost");
            if &tag == b"E" && String::from_utf8_lossy(&body).contains(UNDEFINED_NAME) {
                body.clone_from(&self.error.lock().unwrap_or_else(PoisonError::into_inner));
            }
            write_message(&self.client, &tag, &body)?;
        }
    }
}

fn empty_literals_as_null(sql: &str) -> String {
    let (mut rewritten, mut in_literal) = (String::new(), false);
    let mut characters = sql.chars();
    while let Some(character) = characters.next() {
        let rest = characters.as_str();
        let opens_literal = character == '\'' && !in_literal && !rewritten.ends_with('\'');
        if opens_literal && rest.starts_with('\'') && !rest.starts_with("''") {
            rewritten.push_str("NULL");
            characters.next();
        } else {
            in_literal ^= character == '\'';
            rewritten.push(character);
        }
    }
    rewritten
}

fn read_message(mut from: impl Read) -> Result<([u8; 1], Vec<u8>)> {
    let mut tag = [0];
    from.read_exact(&mut tag)?;
    Ok((tag, read_body(from)?))
}

fn read_body(mut from: impl Read) -> Result<Vec<u8>> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut body = vec![0; usize::try_from(u32::from_be_bytes(length))?.saturating_sub(4)];
    from.read_exact(&mut body)?;
    Ok(body)
}

fn write_message(mut to: &TcpStream, tag: &[u8], body: &[u8]) -> Result<()> {
    let length = u32::try_from(body.len() + 4)?.to_be_bytes();
    Ok(to.write_all(&[tag, &length, body].concat())?)
}
