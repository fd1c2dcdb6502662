//! Reads the server's own conversion table from the database's encoding to UTF-8.

use std::collections::HashMap;

use tidewire_cdc::decode::Charset;
use tidewire_shared::Fault;

use crate::Sql;
use crate::row::RowAccess;

/// The database's encoding, its longest character in bytes, and whether the role may run `DO`.
const ENCODING: &str = "SELECT pg_encoding_to_char(d.encoding)::text, \
       pg_encoding_max_length(d.encoding), EXISTS (SELECT FROM pg_language l \
         WHERE l.lanname = 'plpgsql' AND has_language_privilege(l.oid, 'USAGE')) \
     FROM pg_database d WHERE d.datname = current_database()";

/// Every candidate character of a single-byte encoding, in hexadecimal.
const SINGLE_BYTE: &str = "SELECT to_hex(b) FROM generate_series(128, 255) b";

/// Every candidate character of a multibyte encoding, in hexadecimal. These encodings are all EUC:
/// two high bytes, alone or after the shift byte 8F (Japanese) or 8E and a plane (Taiwanese), and
/// one high byte after 8E.
const EUC: &str = "WITH high AS (SELECT to_hex(b) AS h FROM generate_series(161, 254) b), \
       pair AS (SELECT a.h || b.h AS h FROM high a, high b) \
     SELECT h FROM pair UNION ALL SELECT '8e' || h FROM high \
     UNION ALL SELECT '8f' || h FROM pair WHERE getdatabaseencoding() IN ('EUC_JP', 'EUC_JIS_2004') \
     UNION ALL SELECT '8e' || to_hex(p) || h FROM generate_series(161, 167) p, pair \
       WHERE getdatabaseencoding() = 'EUC_TW'";

const CHARACTERS: &str = "SELECT c, convert_from(c, getdatabaseencoding()) \
     FROM unnest(current_setting('tidewire.characters')::bytea[]) AS c";

/// The charset with which the node converts the stream's text.
///
/// Returns `None` if there is nothing to convert (UTF8, `SQL_ASCII`), if the server can convert
/// every character (LATIN1, for example), or if the role may not use PL/pgSQL.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn charset(sql: &Sql) -> Result<Option<Charset>, Fault> {
    let row = sql.one(ENCODING, &[]).await?;
    let encoding = row.value::<&str>(0)?;
    let single_byte = row.value::<i32>(1)? == 1;
    if matches!(encoding, "UTF8" | "SQL_ASCII") {
        return Ok(None);
    }
    let may_use_plpgsql: bool = row.value(2)?;
    if !may_use_plpgsql {
        tracing::warn!(
            encoding,
            "text that cannot be converted to UTF-8 will stop the task; to dead-letter it instead, \
             GRANT USAGE ON LANGUAGE plpgsql to the task's role"
        );
        return Ok(None);
    }

    // Only PL/pgSQL can catch a conversion error. It hands its result over in a session setting.
    let candidates = if single_byte { SINGLE_BYTE } else { EUC };
    let probe = format!(
        "DO $$ DECLARE code text; converted bytea; characters bytea[]; total int := 0; BEGIN \
           FOR code IN {candidates} LOOP BEGIN \
             converted := pg_catalog.convert(pg_catalog.decode(code, 'hex'), getdatabaseencoding(), 'UTF8'); \
             total := total + 1; characters[total] := pg_catalog.decode(code, 'hex'); \
           EXCEPTION WHEN data_exception THEN NULL; END; END LOOP; \
           PERFORM set_config('tidewire.characters', characters::text, false); END $$"
    );
    sql.run(&format!("encoding {encoding}"), &probe).await?;

    let rows = sql.all(CHARACTERS, &[]).await?;
    let characters = rows.iter().map(|row| Ok((row.value(0)?, row.value(1)?)));
    let characters: HashMap<_, _> = characters.collect::<Result<_, Fault>>()?;
    // A single-byte encoding has 128 characters beyond ASCII.
    let is_complete = single_byte && characters.len() == 128;
    Ok((!is_complete).then(|| Charset::new(characters)))
}
