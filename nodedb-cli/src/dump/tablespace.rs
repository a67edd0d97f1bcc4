//! The tablespace of a dump. It comes first, because options of tables need it. Cold rows are dumped like any others.

use anyhow::Result;
use nodedb_types::access::ObjectKind;
use tokio_postgres::Client;

use super::item::{Item, Kind};
use super::{Dump, Gap, Object, Script, access, ask, literal, quoted};

/// The name, the owner, the privileges, the location and the option `keep`.
const TABLESPACES: &str = "SELECT spcname, pg_get_userbyid(spcowner), array_to_string(spcacl, E'\\n'), \
     pg_tablespace_location(oid), \
     CASE WHEN spcoptions[1] ~ '^keep=' THEN substr(spcoptions[1], 6) END, \
     current_setting('is_superuser') FROM pg_catalog.pg_tablespace WHERE spcname !~ '^pg_'";

/// Builds the statements that create the database's tablespace. Only a superuser could run them, so a dump by any other role
/// omits them.
pub async fn read(client: &Client, dump: &Dump) -> Result<Script> {
    let mut out = Script::default();
    if dump.postgres {
        return Ok(out);
    }
    for row in ask(client, TABLESPACES).await? {
        if row.text(5) != "on" {
            eprintln!("left out: tablespace {}", row.text(0));
            continue;
        }
        let object = Object::new("TABLESPACE", &quoted(row.text(0)));
        let location = format!("LOCATION {}", literal(row.text(3)));
        out.define(Gap::None, object.created(Kind::Tablespace, &location))?;
        if let Some(keep) = row.field(4) {
            let set = format!("ALTER {object} SET (keep = {})", literal(keep));
            let item = Item::property(Kind::Setting, "KEEP", &object.key, &set);
            out.define(
                Gap::None,
                item.removed_by(format!("ALTER {object} RESET (keep)")),
            )?;
        }
        let privileges = (ObjectKind::Tablespace, row.field(2));
        access::write_whole(&object, row.text(1), privileges, dump, &mut out)?;
        out.empty_line()?;
    }
    Ok(out)
}
