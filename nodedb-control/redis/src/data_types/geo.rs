//! The `GEO` commands: positions on the earth, stored in a sorted set.
//!
//! The score of a member is a geohash of 52 bits, as in Redis: 26 bits each of the longitude and the latitude, interleaved.
//! So a cell of any size is a range of scores. A search reads the few cells that cover its area, and tests their members.

use std::f64::consts::FRAC_PI_2;

use bytes::Bytes;
use nodedb_types::budget;

use crate::algebra::{Scored, scored, store};
use crate::connection::Client;
use crate::keys::{Answer, fail, fail_with};
use crate::reply::{Reply, Version};
use crate::together::{ask, ask_all};
use crate::words::{exact_integer, float, integer, is, syntax};

const BITS: u32 = 26;
/// The limit of the Web Mercator projection, in degrees.
const LATITUDE_MAX: f64 = 85.051_128_78;
/// The radius of the sphere on which Redis measures, in metres.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
/// The cells that one search reads.
const CELLS_MAX: i64 = 9;

/// A position in degrees.
#[derive(Clone, Copy)]
struct Point {
    longitude: f64,
    latitude: f64,
}

/// The number of the cell that holds `value`, if `-limit..limit` has `2^bits` cells.
fn cell(value: f64, limit: f64, bits: u32) -> i64 {
    ((value + limit) / (2.0 * limit) * f64::from(1_u32 << bits)).floor() as i64
}

fn interleaved(column: i64, row: i64) -> i64 {
    (0..=BITS)
        .map(|bit| (column >> bit & 1) << (2 * bit + 1) | (row >> bit & 1) << (2 * bit))
        .sum()
}

impl Point {
    fn parse(longitude: &[u8], latitude: &[u8]) -> Answer<Point> {
        let (Some(longitude), Some(latitude)) = (float(longitude), float(latitude)) else {
            return fail("ERR value is not a valid float");
        };
        if longitude.abs() > 180.0 || latitude.abs() > LATITUDE_MAX {
            return fail_with(format!(
                "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
            ));
        }
        Ok(Point {
            longitude,
            latitude,
        })
    }

    fn hash(self, latitude_max: f64) -> i64 {
        interleaved(
            cell(self.longitude, 180.0, BITS),
            cell(self.latitude, latitude_max, BITS),
        )
    }

    /// The centre of the cell that a score stands for.
    fn of_score(score: f64) -> Point {
        let centre = |first_bit: u32, limit: f64| {
            let number: u64 = (0..32)
                .map(|bit| (score as u64 >> (2 * bit + first_bit) & 1) << bit)
                .sum();
            let edge =
                |number: u64| -limit + number as f64 / f64::from(1_u32 << BITS) * (2.0 * limit);
            ((edge(number) + edge(number + 1)) / 2.0).clamp(-limit, limit)
        };
        Point {
            longitude: centre(1, 180.0),
            latitude: centre(0, LATITUDE_MAX),
        }
    }

    /// The distance in metres, by the haversine formula.
    fn distance(self, other: Point) -> f64 {
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let across = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if across == 0.0 {
            return EARTH_RADIUS * (to - from).abs();
        }
        let along = ((to - from) / 2.0).sin();
        let haversine = along * along + from.cos() * to.cos() * across * across;
        2.0 * EARTH_RADIUS * haversine.sqrt().min(1.0).asin()
    }

    fn shown(self, version: Version) -> Reply {
        let coordinate = |degrees: f64| match version {
            Version::Resp3 => Reply::Double(degrees),
            Version::Resp2 => Reply::text(
                format!("{degrees:.17}")
                    .trim_end_matches('0')
                    .trim_end_matches('.'),
            ),
        };
        Reply::Array(vec![coordinate(self.longitude), coordinate(self.latitude)])
    }
}

/// The metres in a unit.
fn unit(word: &[u8]) -> Answer<f64> {
    match &word.to_ascii_lowercase()[..] {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => fail("ERR unsupported unit provided. please use M, KM, FT, MI"),
    }
}

async fn positions(
    client: &mut Client,
    key: &Bytes,
    members: &[Bytes],
) -> Answer<Vec<Option<Point>>> {
    if members.is_empty() {
        return ask(client, "zcard", key, []).await.map(|_| Vec::new());
    }
    let scores = ask(client, "zmscore", key, members.iter().cloned()).await?;
    let point = |score: Option<Bytes>| float(&score?).map(Point::of_score);
    Ok(scores.into_iter().map(point).collect())
}

/// Implements `GEOADD`.
pub async fn add(client: &mut Client, words: &[Bytes]) -> Answer {
    let is_option = |word: &&Bytes| ["nx", "xx", "ch"].iter().any(|option| is(word, option));
    let (options, places) = words[2..].split_at(words[2..].iter().take_while(is_option).count());
    let has = |option: &str| options.iter().any(|word| is(word, option));
    if places.is_empty() || !places.len().is_multiple_of(3) || has("nx") && has("xx") {
        return syntax();
    }
    let mut arguments = options.to_vec();
    for place in places.as_chunks::<3>().0 {
        let score = Point::parse(&place[0], &place[1])?.hash(LATITUDE_MAX);
        arguments.extend([score.to_string().into(), place[2].clone()]);
    }
    let count = ask_all(client, "zadd", &words[1], arguments)
        .await?
        .concat();
    Ok(Reply::Integer(exact_integer(&count).unwrap_or(0)))
}

/// Implements `GEOPOS` and `GEOHASH`.
pub async fn describe(client: &mut Client, words: &[Bytes]) -> Answer {
    const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    let points = positions(client, &words[1], &words[2..]).await?;
    let each = points
        .into_iter()
        .map(|point| match (point, is(&words[0], "geopos")) {
            (None, true) => Reply::NullArray,
            (None, false) => Reply::Null,
            (Some(point), true) => point.shown(client.version()),
            (Some(point), false) => {
                // A standard geohash covers all latitudes. Its eleventh digit is beyond the stored precision.
                let hash = point.hash(90.0);
                let digits =
                    (1..=10).map(|at: u32| DIGITS[(hash >> (2 * BITS - 5 * at) & 31) as usize]);
                Reply::Bulk(digits.chain(*b"0").collect())
            }
        });
    Ok(Reply::Array(each.collect()))
}

/// Implements `GEODIST`.
pub async fn distance(client: &mut Client, words: &[Bytes]) -> Answer {
    let unit = match &words[4..] {
        [] => 1.0,
        [word] => unit(word)?,
        _ => return syntax(),
    };
    Ok(
        match positions(client, &words[1], &words[2..4]).await?[..] {
            [Some(from), Some(to)] => Reply::text(format!("{:.4}", from.distance(to) / unit)),
            _ => Reply::Null,
        },
    )
}

/// The shape around the centre of a search.
#[derive(Clone, Copy)]
struct Area {
    /// Half of the width and of the height, in metres.
    reach: [f64; 2],
    is_box: bool,
    /// The metres in the unit of the request.
    unit: f64,
}

impl Area {
    /// Reads `radius unit` or `width height unit`.
    fn parse(words: &[Bytes]) -> Answer<Area> {
        let is_box = words.len() == 3;
        let names: &[&str] = if is_box {
            &["width", "height"]
        } else {
            &["radius"]
        };
        let mut sizes = Vec::new();
        for (word, name) in words.iter().zip(names) {
            match float(word) {
                Some(size) => sizes.push(if is_box { size / 2.0 } else { size }),
                None => return fail_with(format!("ERR need numeric {name}")),
            }
        }
        if sizes.iter().any(|size| *size < 0.0) {
            let what = if is_box { "height or width" } else { "radius" };
            return fail_with(format!("ERR {what} cannot be negative"));
        }
        let unit = unit(&words[sizes.len()])?;
        let reach = [sizes[0] * unit, sizes[sizes.len() - 1] * unit];
        Ok(Area {
            reach,
            is_box,
            unit,
        })
    }

    fn contains(&self, centre: Point, point: Point) -> bool {
        let level = Point {
            latitude: point.latitude,
            ..centre
        };
        if self.is_box {
            point.distance(level) <= self.reach[0] && level.distance(centre) <= self.reach[1]
        } else {
            centre.distance(point) <= self.reach[0]
        }
    }

    /// The ranges of scores that cover the area, each without its end.
    fn cover(&self, centre: Point) -> Vec<[i64; 2]> {
        // A margin covers rounding.
        let [across, along] = self.reach.map(|metres| (metres + 1.0) / EARTH_RADIUS);
        let rise = along.to_degrees();
        let narrowest = (centre.latitude.abs() + rise)
            .min(LATITUDE_MAX)
            .to_radians()
            .cos();
        let run = (2.0
            * ((across / 2.0).min(FRAC_PI_2).sin() / narrowest)
                .min(1.0)
                .asin())
        .to_degrees();
        let spans = |bits: u32| {
            let columns = [-run, run].map(|by| cell(centre.longitude + by, 180.0, bits));
            let rows = [-rise, rise].map(|by| cell(centre.latitude + by, LATITUDE_MAX, bits));
            (columns, rows.map(|row| row.clamp(0, (1 << bits) - 1)))
        };
        let is_few = |bits: &u32| {
            let ([west, east], [south, north]) = spans(*bits);
            (east - west + 1) * (north - south + 1) <= CELLS_MAX
        };
        let bits = (0..=BITS).rev().find(is_few).unwrap_or(0);
        let (([west, east], [south, north]), shift) = (spans(bits), 2 * (BITS - bits));
        let cells = (west..=east).flat_map(|column| {
            (south..=north).map(move |row| interleaved(column.rem_euclid(1 << bits), row))
        });
        let mut ranges: Vec<[i64; 2]> = cells
            .map(|hash| [hash << shift, (hash + 1) << shift])
            .collect();
        // A position on the eastern or northern edge has a score beyond all cells.
        ranges.push([1 << (2 * BITS), i64::MAX]);
        ranges.sort_unstable();
        ranges.dedup();
        ranges
    }
}

/// A parsed search.
#[derive(Default)]
struct Search<'w> {
    /// A member, or a longitude and a latitude.
    centre: &'w [Bytes],
    area: Option<Area>,
    /// Whether the reply has the distance, the score and the position of each member.
    shows: [bool; 3],
    descends: bool,
    count: Option<usize>,
    takes_any: bool,
    store: Option<&'w Bytes>,
    stores_distance: bool,
}

impl<'w> Search<'w> {
    /// Reads the option at the start of `rest`, and returns the number of its words. `name` is the command's, in lower case.
    fn option(&mut self, name: &str, rest: &'w [Bytes]) -> Answer<usize> {
        let is_general = name.starts_with("geosearch");
        let (has_centre, is_box) = (!self.centre.is_empty(), self.area.map(|area| area.is_box));
        let word = rest[0].to_ascii_lowercase();
        match (&word[..], rest.len() - 1) {
            (b"withdist", _) => self.shows[0] = true,
            (b"withhash", _) => self.shows[1] = true,
            (b"withcoord", _) => self.shows[2] = true,
            (b"any", _) => self.takes_any = true,
            (b"asc" | b"desc", _) => self.descends = word == b"desc",
            (b"storedist", _) if name == "geosearchstore" => self.stores_distance = true,
            (b"count", 1..) => {
                let count @ 1.. = integer(&rest[1])? else {
                    return fail("ERR COUNT must be > 0");
                };
                self.count = Some(count as usize);
                return Ok(2);
            }
            (b"store" | b"storedist", 1..) if !is_general && !name.ends_with("_ro") => {
                (self.store, self.stores_distance) = (Some(&rest[1]), word == b"storedist");
                return Ok(2);
            }
            (b"frommember", 1..) if is_general && !has_centre => {
                self.centre = &rest[1..2];
                return Ok(2);
            }
            (b"fromlonlat", 2..) if is_general && !has_centre => {
                self.centre = &rest[1..3];
                return Point::parse(&rest[1], &rest[2]).map(|_| 3);
            }
            (b"byradius", 2..) if is_general && is_box != Some(true) => {
                self.area = Some(Area::parse(&rest[1..3])?);
                return Ok(3);
            }
            (b"bybox", 3..) if is_general && is_box != Some(false) => {
                self.area = Some(Area::parse(&rest[1..4])?);
                return Ok(4);
            }
            _ => return syntax(),
        }
        Ok(1)
    }

    fn parse(name: &str, words: &'w [Bytes]) -> Answer<(Search<'w>, Area)> {
        let mut search = Search::default();
        let mut at = match name {
            "geosearch" => 2,
            "geosearchstore" => 3,
            _ if name.starts_with("georadiusbymember") => 5,
            _ => Point::parse(&words[2], &words[3]).map(|_| 6)?,
        };
        search.store = (at == 3).then_some(&words[1]);
        if at > 3 {
            (search.centre, search.area) =
                (&words[2..at - 2], Some(Area::parse(&words[at - 2..at])?));
        }
        while at < words.len() {
            at += search.option(name, &words[at..])?;
        }
        let given = String::from_utf8_lossy(&words[0]);
        if search.store.is_some() && search.shows.contains(&true) {
            let what = if name == "geosearchstore" {
                "GEOSEARCHSTORE"
            } else {
                "STORE option in GEORADIUS"
            };
            return fail_with(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            ));
        }
        if search.centre.is_empty() {
            return fail_with(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {given}"
            ));
        }
        let Some(area) = search.area else {
            return fail_with(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {given}"
            ));
        };
        if search.takes_any && search.count.is_none() {
            return fail("ERR the ANY argument requires COUNT argument");
        }
        Ok((search, area))
    }
}

/// The members in an area with their scores, each behind its distance in metres. The nearest comes first.
async fn within(
    client: &mut Client,
    key: &Bytes,
    centre: Point,
    area: Area,
) -> Answer<Vec<(f64, Bytes, f64)>> {
    let mut candidates: Scored = Vec::new();
    for [start, end] in area.cover(centre) {
        let words = [
            start.to_string(),
            format!("({end}"),
            "withscores".to_owned(),
        ]
        .map(Bytes::from);
        candidates.extend(scored(&ask_all(client, "zrangebyscore", key, words).await?));
    }
    let select = move || {
        let mut found = Vec::new();
        for (name, score) in &candidates {
            budget::spend(32);
            let point = Point::of_score(*score);
            if area.contains(centre, point) {
                found.push((centre.distance(point), name.clone(), *score));
            }
        }
        found.sort_by(|a, b| a.0.total_cmp(&b.0));
        Ok(found)
    };
    Ok(client.compute(select).await?)
}

/// Implements `GEOSEARCH`, `GEOSEARCHSTORE`, and the forms of `GEORADIUS`. The result is always ordered by distance.
pub async fn search(client: &mut Client, words: &[Bytes]) -> Answer {
    let name = String::from_utf8_lossy(&words[0]).to_lowercase();
    let key = &words[1 + usize::from(name == "geosearchstore")];
    let exists = ask_all(client, "zcard", key, []).await?.concat() != b"0";
    let (search, area) = Search::parse(&name, words)?;
    let mut found = Vec::new();
    if exists {
        let centre = match search.centre {
            [longitude, latitude] => Some(Point::parse(longitude, latitude)?),
            member => positions(client, key, member).await?.pop().flatten(),
        };
        let Some(centre) = centre else {
            return fail("ERR could not decode requested zset member");
        };
        found = within(client, key, centre, area).await?;
    }
    if search.descends {
        found.reverse();
    }
    found.truncate(search.count.unwrap_or(usize::MAX));
    if let Some(target) = search.store {
        let members = found.into_iter().map(|(metres, name, score)| {
            (
                name,
                if search.stores_distance {
                    metres / area.unit
                } else {
                    score
                },
            )
        });
        return store(client, target, members.collect()).await;
    }
    let each = found.into_iter().map(|(metres, name, score)| {
        let [distance, hash, position] = search.shows;
        let mut parts = vec![Reply::bulk(&name)];
        parts.extend(distance.then(|| Reply::text(format!("{:.4}", metres / area.unit))));
        parts.extend(hash.then_some(Reply::Integer(score as i64)));
        parts.extend(position.then(|| Point::of_score(score).shown(client.version())));
        if parts.len() == 1 {
            parts.remove(0)
        } else {
            Reply::Array(parts)
        }
    });
    Ok(Reply::Array(each.collect()))
}
