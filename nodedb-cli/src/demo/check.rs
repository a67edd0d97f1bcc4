//! `ndb demo --check`: answers the question here, from all rows, and compares.
//!
//! The server only says of each package whether its text matches and how far away it is.

use std::collections::HashSet;

use anyhow::{Result, bail, ensure};
use nodedb_client::{Client, Row, Value};
use nodedb_types::vector::{self, Metric};

use super::data::{Query, made_up};
use super::{QUESTION, ask, first_text};

const PACKAGES: &str = "\
SELECT name, id, section, embedding, ST_Distance(location, ST_Point(13.4, 52.5)),
       text_match(packages, '(memory OR performance) AND (debug* OR profil* OR analy*)')
FROM packages";
const DEPENDS: &str = "SELECT from_name, to_name FROM depends";
const QUERIES_MAX: usize = 12;

/// A package that meets the conditions.
struct Hit<'a> {
    name: &'a str,
    embedding: &'a [f32],
    /// The columns of the answer after the name and the distance.
    facts: Vec<Value>,
}

/// Checks the server's results for the demo query against locally computed ones. Returns how many of `queries` were
/// checked.
pub async fn compare(client: &Client, queries: &[Query]) -> Result<usize> {
    let packages = ask(client, PACKAGES, &[]).await?;
    let depends = ask(client, DEPENDS, &[]).await?;
    let users = users_of_zlib(&packages, &depends);
    let mut hits = Vec::new();
    for row in &packages {
        let [
            Value::Text(name),
            Value::Int8(id),
            section,
            Value::Vector(embedding),
            metres,
            matches,
        ] = row.values()
        else {
            bail!("the check read a row of another shape");
        };
        let is_near = matches!(metres, Value::Float8(m) if *m <= 1_500_000.0);
        if is_near && *matches == Value::Bool(true) && users.contains(name.as_str()) {
            let facts = [section.clone()].into_iter().chain(made_up(*id)).collect();
            hits.push(Hit {
                name,
                embedding,
                facts,
            });
        }
    }
    for query in queries.iter().take(QUERIES_MAX) {
        let answer = ask(client, QUESTION, &[Value::Vector(query.embedding.clone())]).await?;
        compare_one(&hits, query, &answer)?;
    }
    Ok(queries.len().min(QUERIES_MAX))
}

/// The packages from which a chain of up to three dependencies leads to zlib.
fn users_of_zlib<'a>(packages: &[Row], depends: &'a [Row]) -> HashSet<&'a str> {
    let known: HashSet<&str> = packages.iter().map(first_text).collect();
    let (mut users, mut frontier) = (HashSet::new(), HashSet::from(["zlib1g"]));
    for _ in 0..3 {
        let next = depends.iter().filter_map(|edge| match edge.values() {
            [Value::Text(from), Value::Text(to)] if frontier.contains(to.as_str()) => {
                Some(from.as_str())
            }
            _ => None,
        });
        frontier = next.filter(|name| known.contains(name)).collect();
        users.extend(&frontier);
    }
    users
}

fn compare_one(hits: &[Hit<'_>], query: &Query, answer: &[Row]) -> Result<()> {
    let distance =
        |hit: &Hit<'_>| vector::distance(Metric::Cosine, hit.embedding, &query.embedding);
    let mut distances: Vec<f64> = hits.iter().map(distance).collect();
    distances.sort_by(f64::total_cmp);
    distances.truncate(5);
    let (expected, found) = (distances.len(), answer.len());
    ensure!(
        expected == found,
        "brute force finds {expected} rows, the question {found}"
    );
    for (expected, row) in distances.iter().zip(answer) {
        // Packages at the same distance come in any order.
        let is_it = |hit: &Hit<'_>| {
            hit.name == first_text(row)
                && hit.facts == row.values()[2..]
                && (distance(hit) - expected).abs() < 1e-6
        };
        ensure!(
            hits.iter().any(is_it),
            "brute force does not find {:?} at the distance {expected}",
            row.values()
        );
    }
    Ok(())
}
