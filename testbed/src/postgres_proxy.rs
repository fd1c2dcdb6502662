//! A proxy that makes a real PostgreSQL server behave like a service that cannot run locally.
//!
//! It rewrites startup packets and statements, and passes all responses through. It declines TLS.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::thread;

use anyhow::{Context as _, Result};

use crate::servers::free_listener;
use crate::servers::postgres::PostgresAddress;

const SSL_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();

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
        let listener = free_listener()?;
        let proxy = PostgresAddress { port: listener.local_addr()?.port(), ..server.clone() };
        let port = server.port;
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                thread::spawn(move || self.serve(&client, port));
            }
        });
        Ok(proxy)
    }

    fn serve(self, client: &TcpStream, port: u16) -> Result<()> {
        let server = TcpStream::connect(("127.0.0.1", port))?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        thread::scope(|scope| {
            scope.spawn(|| {
                drop(io::copy(&mut &server, &mut &*client));
                drop(client.shutdown(Shutdown::Both));
            });
            let forwarded = self.forward_requests(client, &server);
            drop(server.shutdown(Shutdown::Both));
            forwarded
        })
    }

    fn forward_requests(self, mut client: &TcpStream, server: &TcpStream) -> Result<()> {
        let mut startup = read_body(client)?;
        if startup == SSL_REQUEST {
            client.write_all(b"N")?;
            startup = read_body(client)?;
        }
        write_message(server, &[], self.rewrite(&startup)?.as_bytes())?;
        loop {
            let mut tag = [0];
            client.read_exact(&mut tag)?;
            let mut body = read_body(client)?;
            if matches!(&tag, b"Q" | b"P") {
                // The SQL is the first string of a Query message, and the second of a Parse.
                let mut strings: Vec<_> = body.split(|byte| *byte == 0).map(Vec::from).collect();
                let sql = strings.get_mut(usize::from(&tag == b"P")).context("no statement")?;
                *sql = self.rewrite(sql)?.into_bytes();
                body = strings.join(&0);
            }
            write_message(server, &tag, &body)?;
        }
    }

    fn rewrite(self, text: &[u8]) -> Result<String> {
        let text = String::from_utf8(text.to_vec())?;
        let text = self.replacements.iter().fold(text, |text, (from, to)| text.replace(from, to));
        Ok(if self.empty_string_is_null { empty_literals_as_null(&text) } else { text })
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

fn read_body(mut from: &TcpStream) -> Result<Vec<u8>> {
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
