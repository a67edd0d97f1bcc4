//! Converts points into rows and writes them.

use std::sync::Arc;

use nodedb_ddl::table::partition::aging;
use nodedb_ddl::table::timeseries;
use nodedb_types::datatype::table::string::VARCHAR;
use nodedb_types::datetime::check_timestamp;
use nodedb_types::name::RelationName;
use nodedb_types::numeric::Numeric;
use nodedb_types::schema::POINT_ID;
use nodedb_types::{Collection, DataType, Engine, Failure, Result, SqlState, Value, text};
use smallvec::SmallVec;

use super::decode::{Field, Lines, Point};
use super::identity::{self, PointId, TagSet};
use super::template::{Plain, Template};
use super::{Mode, Precision, Target, Unmade, Written};
use nodedb_control::session::Session;
use nodedb_control::session::copy::{CopyIn, Merging};

/// Lines after which other sessions have their turn.
const LINES_AT_A_TIME: u64 = 128;
/// Columns of a row that need no allocation.
const CELLS_INLINE: usize = 16;

/// What all points of a text have in common.
struct Request {
    precision: Precision,
    /// The time of points that have none, microseconds since 1970.
    now: i64,
    /// No other request has it.
    number: u64,
    mode: Mode,
}

impl Request {
    /// The time of a point, microseconds since 1970.
    fn time_of(&self, time: Option<i64>) -> Result<i64> {
        let out_of_range = || Failure::new(SqlState::DatetimeOverflow, "timestamp out of range");
        check_timestamp(match time {
            Some(time) => self.precision.micros(time).ok_or_else(out_of_range)?,
            None => self.now,
        })
    }

    /// `tag` returns the value of the tag at a place in the line.
    fn id_of<'v>(
        &self,
        (time, line): (Option<i64>, u64),
        tags: &mut TagSet,
        tag: impl Fn(usize) -> &'v [u8],
    ) -> PointId {
        match time {
            Some(time) => tags.id(self.precision.nanos(time), tag),
            None => identity::unique(self.number, line),
        }
    }
}

/// Writes rows of one table.
struct Writer {
    measurement: String,
    table: Arc<Collection>,
    copy: CopyIn,
    /// Set where rows are merged instead of appended.
    merging: Option<Merging>,
    /// Positions of columns that have a default and are given nevertheless, ascending.
    beside_defaults: Vec<usize>,
    /// By position in the table: the place among the values of a row.
    places: Vec<Option<usize>>,
    time: usize,
    /// Of the next row; NULL in between.
    values: Vec<Value>,
    layout: Layout,
}

/// The names of a line and what they mean. Lines of one source mostly have the same names in the same order.
#[derive(Default)]
struct Layout {
    /// Of the tags, then of the fields.
    names: Vec<String>,
    tags: usize,
    tag_set: TagSet,
    /// Their positions in the table.
    columns: Vec<usize>,
    /// For further lines. It is made when a second line has these names, unless the table needs more than bytes.
    template: Option<Template>,
    lines: u64,
}

impl Layout {
    fn fits(&self, point: &Point<'_>) -> bool {
        let names = point.tags.iter().map(|(name, _)| name);
        let names = names.chain(point.fields.iter().map(|(name, _)| name));
        self.tags == point.tags.len()
            && self.names.len() == point.tags.len() + point.fields.len()
            && self.names.iter().zip(names).all(|(own, name)| own == name)
    }
}

/// Why a point is no row.
enum Unfit {
    /// A table or a column has to be created first.
    Missing,
    Refused(String),
    /// Nothing can be written.
    Failed(Failure),
}

impl From<Failure> for Unfit {
    fn from(failure: Failure) -> Unfit {
        Unfit::Failed(failure)
    }
}

/// Writes all points of `text` in the session's transaction. Returns `None` if a table or a column has to be created first.
pub(super) async fn write(
    session: &mut Session,
    target: &Target,
    text: &str,
    unmade: &Unmade,
    mode: Mode,
) -> Result<Option<Written>> {
    let clock = &session.worker().node.clock;
    let request = &Request {
        precision: target.precision,
        now: clock.time().unix_us(),
        number: clock.next().0,
        mode,
    };
    let mut written = Written::default();
    let mut writers: Vec<Writer> = Vec::new();
    let (mut lines, mut point) = (Lines::new(text), Point::default());
    let (mut last, mut read) = (0, 0u64);
    loop {
        if read >= LINES_AT_A_TIME {
            read = 0;
            for writer in &mut writers {
                writer.flow().await?;
            }
            tokio::task::yield_now().await;
        }
        if let Some(writer) = writers.get_mut(last) {
            let most = LINES_AT_A_TIME - read;
            let alike = writer.put_alike(&mut lines, request, most)?;
            written.rows += alike;
            read += alike;
            if alike == most {
                continue;
            }
        }
        let Some(decoded) = lines.next(&mut point) else {
            break;
        };
        let line = lines.line();
        read += point.cost();
        let put = match decoded {
            Ok(()) => {
                let (writers, mode) = (&mut writers, request.mode);
                match writer(session, target, &point, writers, last, unmade, mode) {
                    Ok(at) => {
                        if at != last {
                            flush_others(writers, at).await?;
                        }
                        last = at;
                        writers[at].put(&mut point, request, line).await
                    }
                    Err(unfit) => Err(unfit),
                }
            }
            Err(wrong) => Err(Unfit::Refused(format!(
                "unable to parse '{}': {} (column {})",
                lines.shown(),
                wrong.message,
                wrong.column
            ))),
        };
        match put {
            Ok(()) => written.rows += 1,
            Err(Unfit::Refused(reason)) => written.refuse(line, reason),
            Err(Unfit::Missing) => return Ok(None),
            Err(Unfit::Failed(failure)) => return Err(failure),
        }
    }
    for mut writer in writers {
        writer.flush().await?;
        writer.copy.finish().await?;
    }
    Ok(Some(written))
}

/// Writes what other writers of the same table hold for merging, so that later lines win over earlier ones.
async fn flush_others(writers: &mut [Writer], next: usize) -> Result<()> {
    let table = writers[next].table.id;
    for (at, writer) in writers.iter_mut().enumerate() {
        if at != next && writer.table.id == table {
            writer.flush().await?;
        }
    }
    Ok(())
}

/// Finds the writer for a point, or begins one. `last`: of the point before.
fn writer(
    session: &Session,
    target: &Target,
    point: &Point<'_>,
    writers: &mut Vec<Writer>,
    last: usize,
    unmade: &Unmade,
    mode: Mode,
) -> std::result::Result<usize, Unfit> {
    let is_of = |writer: &Writer| writer.measurement == point.measurement;
    let known = writers.get(last).filter(|writer| is_of(writer));
    if known.is_some_and(|writer| writer.layout.fits(point)) {
        return Ok(last);
    }
    let table = match writers.iter().find(|writer| is_of(writer)) {
        Some(writer) => writer.table.clone(),
        None => table(session, target, &point.measurement, unmade)?,
    };
    let layout = layout(&table, point, unmade)?;
    let has_default =
        |at: &usize| table.columns[*at].default.is_some() || table.columns[*at].domain.is_some();
    let mut beside_defaults = layout.columns.clone();
    beside_defaults.retain(has_default);
    beside_defaults.sort_unstable();
    let mut all = writers.iter();
    let at = match all.position(|w| is_of(w) && w.beside_defaults == beside_defaults) {
        Some(at) => at,
        None => {
            let measurement = point.measurement.clone().into_owned();
            writers.push(Writer::new(
                session,
                measurement,
                table,
                beside_defaults,
                mode,
            )?);
            writers.len() - 1
        }
    };
    writers[at].layout = layout;
    Ok(at)
}

fn table(
    session: &Session,
    target: &Target,
    measurement: &str,
    unmade: &Unmade,
) -> std::result::Result<Arc<Collection>, Unfit> {
    let name = RelationName::new(&target.schema, measurement);
    let catalog = session.catalog();
    let Some(table) = catalog.collection(&name) else {
        if catalog.has_relation(&name) {
            let reason = format!("\"{measurement}\" is not a table");
            return Err(Unfit::Refused(reason));
        }
        return Err(match unmade.get(&(measurement.to_owned(), None)) {
            Some(failure) => Unfit::Refused(failure.message().to_owned()),
            None => Unfit::Missing,
        });
    };
    let refused = |why: &str| Err(Unfit::Refused(format!("the table \"{measurement}\" {why}")));
    match time_of_points(table) {
        None if table.is_partitioned() => refused("is not partitioned by ranges of time"),
        _ if table.engine != Engine::Timeseries && !table.is_partitioned() => {
            refused("is not a time series")
        }
        None => refused("has no time column"),
        Some(_) => Ok(table.clone()),
    }
}

/// The position of the column that takes the time of a point.
fn time_of_points(table: &Collection) -> Option<usize> {
    aging::time_key(table).or_else(|| timeseries::time_column(table))
}

/// The columns that the names of a point mean.
fn layout(
    table: &Collection,
    point: &Point<'_>,
    unmade: &Unmade,
) -> std::result::Result<Layout, Unfit> {
    let refused = |reason: String| Err(Unfit::Refused(reason));
    let names = point.tags.iter().map(|(name, _)| name);
    let names = names.chain(point.fields.iter().map(|(name, _)| name));
    let mut layout = Layout {
        tags: point.tags.len(),
        ..Layout::default()
    };
    for (at, name) in names.enumerate() {
        let Some(column) = table.column(name) else {
            if name == POINT_ID && table.point_id().is_some() {
                return refused(format!("\"{name}\" is the name of a system column"));
            }
            let key = (point.measurement.to_string(), Some(name.to_string()));
            return match unmade.get(&key) {
                Some(failure) => refused(failure.message().to_owned()),
                None => Err(Unfit::Missing),
            };
        };
        if time_of_points(table) == Some(column) {
            return refused(format!(
                "\"{name}\" is the column with the time of the point"
            ));
        }
        if table.columns[column].is_generated {
            return refused(format!("the column \"{name}\" is generated"));
        }
        let before = layout.columns.iter().position(|known| *known == column);
        if before.is_some_and(|before| before < layout.tags && at >= layout.tags) {
            return refused(format!("\"{name}\" is the name of a tag and of a field"));
        }
        layout.names.push(name.to_string());
        layout.columns.push(column);
    }
    layout.tag_set = TagSet::new(&layout.names[..layout.tags]);
    Ok(layout)
}

impl Writer {
    fn new(
        session: &Session,
        measurement: String,
        table: Arc<Collection>,
        beside_defaults: Vec<usize>,
        mode: Mode,
    ) -> Result<Writer> {
        let time = time_of_points(&table)
            .ok_or_else(|| Failure::internal("a time series without a time"))?;
        let is_given = |at: usize| {
            let column = &table.columns[at];
            let has_default = (column.default.is_some() || column.domain.is_some())
                && !beside_defaults.contains(&at);
            !column.is_generated && (at == time || !has_default)
        };
        let shown = table.shown().map(|(at, _)| at);
        let given = shown.filter(|at| is_given(*at));
        let given: Vec<usize> = given.chain(table.point_id()).collect();
        let place = |at: usize| given.iter().position(|own| *own == at);
        let places: Vec<Option<usize>> = (0..table.columns.len()).map(place).collect();
        let mut copy = session.write_rows(&table, &given, "points in line protocol")?;
        if mode == Mode::Append && table.point_id().is_some() {
            copy.expect_duplicates();
        }
        let merges = mode == Mode::Merge && table.point_id().is_some();
        Ok(Writer {
            merging: merges.then(|| Merging::new(session, &copy)).transpose()?,
            copy,
            time: places[time].unwrap_or_default(),
            values: vec![Value::Null; given.len()],
            layout: Layout::default(),
            measurement,
            table,
            beside_defaults,
            places,
        })
    }

    /// Sends rows on when there are many.
    async fn flow(&mut self) -> Result<()> {
        if self.merging.as_ref().is_some_and(Merging::is_full) {
            self.flush().await?;
        }
        self.copy.flow().await
    }

    /// Writes the rows that are held for merging.
    async fn flush(&mut self) -> Result<()> {
        match &mut self.merging {
            Some(merging) => merging.flush(&mut self.copy).await,
            None => Ok(()),
        }
    }

    async fn put(
        &mut self,
        point: &mut Point<'_>,
        request: &Request,
        line: u64,
    ) -> std::result::Result<(), Unfit> {
        self.layout.lines += 1;
        if self.layout.lines == 2 && self.merging.is_none() && self.copy.takes_cells() {
            self.layout.template = Template::of(point);
        }
        let filled = self.fill(point, request, line);
        let pushed = match (filled, &mut self.merging) {
            (Ok(()), None) => self.copy.push(&mut self.values, line).await?,
            (Ok(()), Some(merging)) => merging.push(&mut self.copy, &mut self.values).await?,
            (Err(reason), _) => Err(reason),
        };
        pushed.map_err(|failure| {
            self.values.fill(Value::Null);
            Unfit::Refused(failure.message().to_owned())
        })
    }

    /// Writes up to `most` of the next lines, as long as the template reads them and their values have the types of
    /// their columns. Returns how many these are.
    fn put_alike(&mut self, lines: &mut Lines<'_>, request: &Request, most: u64) -> Result<u64> {
        let Some(template) = &self.layout.template else {
            return Ok(0);
        };
        let (columns, table) = (&self.layout.columns, &self.table);
        let time_column = time_of_points(table).unwrap_or_default();
        if let DataType::Date | DataType::Rounded(_, ..6) = table.columns[time_column].data_type {
            return Ok(0);
        }
        let mut values: Vec<Plain<'_>> = Vec::with_capacity(columns.len());
        let mut numbers = vec![[0; 8]; columns.len()];
        for done in 0..most {
            let Some(line) = template.read(lines.rest(), &mut values) else {
                return Ok(done);
            };
            let Ok(time) = request.time_of(line.time).map(i64::to_le_bytes) else {
                return Ok(done);
            };
            let id = table.point_id().map(|column| {
                let tag = |place: usize| match values[place] {
                    Plain::Text(tag) => tag,
                    _ => &[],
                };
                let place = (line.time, lines.next_line());
                (column, request.id_of(place, &mut self.layout.tag_set, tag))
            });
            let mut cells: SmallVec<_, CELLS_INLINE> =
                smallvec::from_elem(None, table.columns.len());
            cells[time_column] = Some(&time[..]);
            if let Some((column, id)) = &id {
                cells[*column] = Some(&id[..]);
            }
            for ((value, number), column) in values.iter().zip(&mut numbers).zip(columns) {
                cells[*column] = cell_of(*value, &table.columns[*column].data_type, number);
                if cells[*column].is_none() {
                    return Ok(done);
                }
            }
            if !self.copy.push_cells(&cells, lines.next_line())? {
                return Ok(done);
            }
            lines.pass(line.bytes);
        }
        Ok(most)
    }

    fn fill(&mut self, point: &mut Point<'_>, request: &Request, line: u64) -> Result<()> {
        if let Some(place) = self.table.point_id().and_then(|at| self.places[at]) {
            let tag = |place: usize| point.tags[place].1.as_bytes();
            let id = request.id_of((point.time, line), &mut self.layout.tag_set, tag);
            self.values[place] = Value::Uuid(id);
        }
        let Layout { tags, columns, .. } = &self.layout;
        let value = |table: &Collection, column: usize, field: Field<'_>| {
            value_of(field, &table.columns[column].data_type).map_err(|failure| {
                failure.unwrap_or_else(|kind| {
                    let (name, measurement) = (&table.columns[column].name, &table.name);
                    let known = table.columns[column].data_type.name();
                    let message = format!(
                        "field type conflict: input field \"{name}\" on measurement \
                         \"{measurement}\" is type {kind}, already exists as type {known}"
                    );
                    Failure::new(SqlState::DatatypeMismatch, message)
                })
            })
        };
        let given = point.tags.drain(..).map(|(_, tag)| Field::Text(tag));
        let given = given.chain(point.fields.drain(..).map(|(_, field)| field));
        debug_assert!(*tags <= columns.len());
        for (column, field) in columns.iter().zip(given) {
            if let Some(place) = self.places[*column] {
                self.values[place] = value(&self.table, *column, field)?;
            }
        }
        let time = request.time_of(point.time)?;
        let time_column = time_of_points(&self.table).unwrap_or_default();
        let time_type = &self.table.columns[time_column].data_type;
        self.values[self.time] = Value::TimestampTz(time).coerce(time_type)?;
        Ok(())
    }
}

/// The bytes that a row has for a value; `None` when the column needs a conversion or a check. Those of a number are
/// put into `number`.
fn cell_of<'a>(value: Plain<'a>, column: &DataType, number: &'a mut [u8; 8]) -> Option<&'a [u8]> {
    *number = match (value, column) {
        (Plain::Text(text), DataType::Text(None) | &VARCHAR) => return Some(text),
        (Plain::Bool(true), DataType::Bool) => return Some(&[1]),
        (Plain::Bool(false), DataType::Bool) => return Some(&[0]),
        (Plain::Float(value), DataType::Float8) => value.to_le_bytes(),
        (Plain::Integer(value), DataType::Int8) => value.to_le_bytes(),
        _ => return None,
    };
    Some(number)
}

/// A field as a value of a column. Where the types do not fit, the failure is the name of the field's type.
fn value_of(
    field: Field<'_>,
    data_type: &DataType,
) -> std::result::Result<Value, std::result::Result<Failure, &'static str>> {
    let out_of_range = || {
        let message = format!("{} out of range", data_type.name());
        Ok(Failure::new(SqlState::NumericOutOfRange, message))
    };
    let integer = |value: i64| match data_type {
        DataType::Int8 => Ok(Value::Int8(value)),
        DataType::Int4 => value
            .try_into()
            .map(Value::Int4)
            .map_err(|_| out_of_range()),
        DataType::Int2 => value
            .try_into()
            .map(Value::Int2)
            .map_err(|_| out_of_range()),
        _ => Err(Err("integer")),
    };
    match (field, data_type) {
        (Field::Float(value), DataType::Float8) => Ok(Value::Float8(value)),
        (Field::Float(value), DataType::Float4 | DataType::Numeric(_)) => {
            text::parse(&value.to_string(), data_type).map_err(Ok)
        }
        (Field::Integer(value), DataType::Numeric(_)) => {
            Ok(Value::Numeric(Numeric::from_i64(value)))
        }
        (Field::Integer(value), _) => integer(value),
        (Field::Unsigned(value), DataType::Numeric(_)) => Numeric::new(i128::from(value), 0)
            .map(Value::Numeric)
            .map_err(Ok),
        (Field::Unsigned(value), DataType::Int8 | DataType::Int4 | DataType::Int2) => {
            integer(value.try_into().map_err(|_| out_of_range())?)
        }
        (Field::Bool(value), DataType::Bool) => Ok(Value::Bool(value)),
        (Field::Text(value), _) if value.contains('\0') => Err(Ok(Failure::new(
            SqlState::CharacterNotInRepertoire,
            "invalid byte sequence for encoding \"UTF8\": 0x00",
        ))),
        (Field::Text(value), DataType::Text(_)) => Ok(Value::Text(value.into_owned())),
        (Field::Text(_), DataType::Bool | DataType::Float8 | DataType::Int8) => Err(Err("string")),
        (Field::Text(value), _) => text::parse(&value, data_type).map_err(Ok),
        (Field::Float(_), _) => Err(Err("float")),
        (Field::Unsigned(_), _) => Err(Err("unsigned")),
        (Field::Bool(_), _) => Err(Err("boolean")),
    }
}
