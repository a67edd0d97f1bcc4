//! Analyzes the `FROM` clause: tables, subqueries, functions and joins.

use nodedb_expr::name::qualified;
use nodedb_sql::extension;
use nodedb_sql::extension::clauses::{RowsFrom, Sample};
use nodedb_types::quote::quoted;
use sqlparser::ast::{self, FunctionArg, JoinConstraint, JoinOperator, TableFactor};

use super::super::layout::Layout;
use super::analyzer::{Analyzer, Columns, name, schema_and_name};
use super::overload::common_type;
use super::query::VISIBLE;
use super::tree::{CLOSE, HALF_STEP, Kind, Node, OPEN, Only, Piece, clause, listed, text};
use super::types::{BOOL, Base, INT8, RECORD, Type};

/// Returns the name of an alias and the names of its columns.
pub(super) fn alias_names(alias: &ast::TableAlias) -> Option<(String, Vec<String>)> {
    let columns = alias.columns.iter().map(|own| name(&own.name));
    let own = name(&alias.name).filter(|_| alias.at.is_none())?;
    Some((own, columns.collect::<Option<_>>()?))
}

/// Gives the first columns new names.
pub(super) fn renamed(mut columns: Columns, names: &[String]) -> Columns {
    for (column, name) in columns.iter_mut().zip(names) {
        column.0.clone_from(name);
    }
    columns
}

/// Returns quoted names in parentheses.
pub(super) fn name_list<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let names: Vec<String> = names.map(|own| quoted(own)).collect();
    format!("({})", names.join(", "))
}

/// The rows that a `FROM` item reads, before it has its alias.
pub(super) struct Source {
    pub pieces: Vec<Piece>,
    /// The name that it has without an alias.
    pub name: String,
    pub schema: Option<String>,
    pub columns: Columns,
    pub row: Type,
    /// Whether it is a function, whose alias and columns are always printed.
    is_function: bool,
}

impl Source {
    fn new(pieces: Vec<Piece>, name: String, columns: Columns) -> Source {
        Source {
            pieces,
            name,
            schema: None,
            columns,
            row: RECORD,
            is_function: false,
        }
    }
}

impl Analyzer<'_> {
    /// Adds the items of `FROM` to the innermost scope, and returns them after `word`.
    pub fn from(&mut self, word: &str, list: &[ast::TableWithJoins]) -> Option<Vec<Piece>> {
        let Some((first, rest)) = list.split_first() else {
            return Some(Vec::new());
        };
        let mut pieces = [clause(word, 2), self.joins(first)?].concat();
        let items = rest.iter().map(|item| self.joins(item));
        pieces.push(Piece::Items {
            items: items.collect::<Option<_>>()?,
            is_select_list: false,
        });
        Some(pieces)
    }

    fn visible_count(&self) -> usize {
        self.scopes.last().map_or(0, |scope| scope.visible.len())
    }

    fn joins(&mut self, item: &ast::TableWithJoins) -> Option<Vec<Piece>> {
        let start = self.visible_count();
        // Each join puts parentheses around those before it.
        self.nested(2 * item.joins.len() + 1, |own| {
            let mut pieces = vec![OPEN; item.joins.len()];
            pieces.extend(own.factor(&item.relation)?);
            for join in &item.joins {
                pieces.extend(own.join(join, start)?);
                pieces.push(CLOSE);
            }
            Some(pieces)
        })
    }

    /// Analyzes the right side and the condition of a join. The columns of its left side begin at `start`.
    fn join(&mut self, join: &ast::Join, start: usize) -> Option<Vec<Piece>> {
        let (kind, constraint) = match &join.join_operator {
            JoinOperator::Join(own) | JoinOperator::Inner(own) => ("", own),
            JoinOperator::Left(own) | JoinOperator::LeftOuter(own) => (" LEFT", own),
            JoinOperator::Right(own) | JoinOperator::RightOuter(own) => (" RIGHT", own),
            JoinOperator::FullOuter(own) => (" FULL", own),
            JoinOperator::CrossJoin(own) => (" CROSS", own),
            _ => return None,
        };
        let middle = self.visible_count();
        let mut pieces = clause(&format!("{kind} JOIN "), HALF_STEP);
        let is_nested = matches!(join.relation, TableFactor::NestedJoin { .. })
            && RowsFrom::of(&join.relation).is_none();
        pieces.extend(is_nested.then_some(Piece::If(Only::Pretty, "(")));
        pieces.extend(self.factor(&join.relation)?);
        pieces.extend(is_nested.then_some(Piece::If(Only::Pretty, ")")));
        match constraint {
            JoinConstraint::None if kind == " CROSS" => {}
            JoinConstraint::On(condition) => {
                pieces.extend([
                    text(" ON "),
                    OPEN,
                    self.typed(condition, &BOOL)?.plain(),
                    CLOSE,
                ]);
            }
            JoinConstraint::Using(list) => {
                let names = list.iter().map(|own| Some(schema_and_name(own)?.1));
                let names = names.collect::<Option<Vec<_>>>()?;
                self.merge(kind, &names, start, middle)?;
                pieces.push(text(format!(" USING {}", name_list(names.iter()))));
            }
            _ => return None,
        }
        Some(pieces)
    }

    /// Replaces each pair of columns that `USING` names by one. That is the column of one side if it has the same values.
    fn merge(&mut self, kind: &str, names: &[String], start: usize, middle: usize) -> Option<()> {
        let visible = &mut self.scopes.last_mut()?.visible;
        let (mut right, mut left) = (visible.split_off(middle), visible.split_off(start));
        for name in names {
            let take = |side: &mut Vec<(String, Node)>| {
                let at = side.iter().position(|(own, _)| own == name)?;
                Some(side.remove(at).1)
            };
            let (a, b) = (take(&mut left)?, take(&mut right)?);
            let of = if a.of == b.of {
                a.of.clone()
            } else {
                common_type(&[a.of.clone(), b.of.clone()])?
            };
            let node = match kind {
                "" | " LEFT" if a.of == of => a,
                "" | " RIGHT" if b.of == of => b,
                _ => Node::new(Kind::Column(None, quoted(name)), of),
            };
            visible.push((name.clone(), node));
        }
        visible.extend(left.into_iter().chain(right));
        Some(())
    }

    fn factor(&mut self, factor: &TableFactor) -> Option<Vec<Piece>> {
        let (source, alias) = match factor {
            _ if let Some(rows) = RowsFrom::of(factor) => {
                let source = self.rows_from(&rows)?;
                return self.aliased(source, rows.alias);
            }
            TableFactor::Table {
                name,
                alias,
                args,
                with_hints,
                version: None,
                with_ordinality,
                partitions,
                json_path: None,
                sample: _,
                index_directives,
                inheritance: None,
            } if with_hints.is_empty() && partitions.is_empty() && index_directives.is_empty() => {
                let name = schema_and_name(name)?;
                let source = match args {
                    None => self.table(name, extension::is_only(factor))?,
                    Some(list) if list.settings.is_some() => return None,
                    Some(list) => self.rows_of(name, &list.args, false, *with_ordinality, alias)?,
                };
                (source, alias)
            }
            TableFactor::Function {
                lateral,
                name,
                args,
                with_ordinality,
                alias,
            } => {
                let name = schema_and_name(name)?;
                (
                    self.rows_of(name, args, *lateral, *with_ordinality, alias)?,
                    alias,
                )
            }
            TableFactor::Derived {
                lateral,
                subquery,
                alias: alias @ Some(_),
                sample: None,
            } => {
                self.scopes.last_mut()?.is_hidden = !lateral;
                let (query, columns) = self.query(subquery, VISIBLE)?;
                self.scopes.last_mut()?.is_hidden = false;
                let pieces = vec![
                    text(if *lateral { "LATERAL (" } else { "(" }),
                    query,
                    text(")"),
                ];
                (Source::new(pieces, String::new(), columns), alias)
            }
            TableFactor::NestedJoin {
                table_with_joins,
                alias: None,
            } => return self.joins(table_with_joins),
            _ => return None,
        };
        let mut pieces = self.aliased(source, alias.as_ref())?;
        if let Some(sample) = Sample::of(factor) {
            let method = if sample.is_system {
                "system"
            } else {
                "bernoulli"
            };
            let percent = self.typed(&sample.percent, &Type::named("float4"))?;
            pieces.extend([
                text(format!(" TABLESAMPLE {method} (")),
                percent.plain(),
                text(")"),
            ]);
            if let Some(seed) = &sample.seed {
                let seed = self.typed(seed, &Type::named("float8"))?;
                pieces.extend([text(" REPEATABLE ("), seed.plain(), text(")")]);
            }
        }
        Some(pieces)
    }

    /// Analyzes `ROWS FROM` with several calls, none of which has a list of column definitions.
    fn rows_from(&mut self, rows: &RowsFrom<'_>) -> Option<Source> {
        let (before, mut calls, mut columns) = (self.uses(), Vec::new(), Columns::new());
        for call in &rows.calls {
            let function = schema_and_name(call.name).filter(|_| call.alias.is_none())?;
            let (node, outputs) = self.table_call(&function, call.arguments)?;
            columns.extend(if node.of.underlying().is_row() {
                self.fields_of(&node.of)?
            } else if outputs.is_empty() {
                vec![(function.1, node.of.clone())]
            } else {
                outputs
            });
            calls.push(node);
        }
        let lateral = if self.uses() > before { "LATERAL " } else { "" };
        let mut pieces = listed(&[lateral, "ROWS FROM("].concat(), &calls, ")");
        if rows.with_ordinality {
            pieces.push(text(" WITH ORDINALITY"));
            columns.push(("ordinality".to_owned(), INT8));
        }
        let (_, first) = schema_and_name(rows.calls.first()?.name)?;
        (calls.len() > 1).then(|| Source {
            is_function: true,
            ..Source::new(pieces, first, columns)
        })
    }

    /// Brings a `FROM` item into scope, and prints it with its alias.
    fn aliased(&mut self, source: Source, alias: Option<&ast::TableAlias>) -> Option<Vec<Piece>> {
        let (own, names) = match alias {
            Some(alias) => alias_names(alias)?,
            None => (source.name.clone(), Vec::new()),
        };
        let columns = renamed(source.columns.clone(), &names);
        // A list of column definitions also has their types.
        let has_types = alias.is_some_and(|own| own.columns.iter().any(|c| c.data_type.is_some()));
        let list = if has_types {
            let typed = |(name, of): &(String, Type)| {
                Some(format!("{} {}", quoted(name), self.snapshot.type_text(of)?))
            };
            let all = columns.iter().map(typed).collect::<Option<Vec<_>>>()?;
            format!("({})", all.join(", "))
        } else if source.is_function || columns != source.columns {
            name_list(columns.iter().map(|(name, _)| name))
        } else {
            String::new()
        };
        let is_implied = alias.is_none() && !source.is_function;
        let schema = source.schema.filter(|_| is_implied);
        let id = self.add_relation(own, schema, columns, source.row)?;
        let alias = Piece::Alias(id, is_implied.then_some(source.name));
        Some([source.pieces, vec![alias, text(list)]].concat())
    }

    /// Analyzes the name of a table, a view or a `WITH` query.
    pub fn table(
        &mut self,
        (schema, own): (Option<String>, String),
        is_only: bool,
    ) -> Option<Source> {
        let snapshot = self.snapshot;
        let cte = self.ctes.iter().rfind(|(name, _)| *name == own);
        if let (Some((_, columns)), None) = (cte, &schema) {
            return Some(Source::new(vec![text(quoted(&own))], own, columns.clone()?));
        }
        let name = self.stored_relation(schema.as_deref(), &own)?;
        let shown = match cte {
            Some(_) => qualified(&name),
            None => snapshot.shown_name(&name),
        };
        let row = Type::of(Base::Row(name.clone()));
        let columns = match Layout::find(name.schema(), &name) {
            Some(layout) => {
                let typed = |column: &nodedb_expr::catalog::ResultColumn| {
                    Some((
                        column.name.clone(),
                        snapshot.type_of_declared(column.declared())?,
                    ))
                };
                layout.columns.iter().map(typed).collect::<Option<_>>()?
            }
            None => self.fields_of(&row)?,
        };
        let table = snapshot.catalog.collection(&name);
        self.scopes.last_mut()?.has_fields |= table.is_some_and(|own| own.document().is_some());
        let only = if is_only { "ONLY " } else { "" };
        Some(Source {
            schema: Some(name.schema().to_owned()),
            row,
            ..Source::new(vec![text([only, shown.as_str()].concat())], own, columns)
        })
    }

    /// Analyzes a function in `FROM`.
    fn rows_of(
        &mut self,
        function: (Option<String>, String),
        arguments: &[FunctionArg],
        is_lateral: bool,
        has_ordinality: bool,
        alias: &Option<ast::TableAlias>,
    ) -> Option<Source> {
        let before = self.uses();
        let (mut pieces, mut columns, mut row) = (Vec::new(), Columns::new(), RECORD);
        if function.1 == "unnest" && arguments.len() > 1 {
            let arrays = self.exprs(super::function::unnamed(arguments)?)?;
            for array in &arrays {
                columns.push(("unnest".to_owned(), array.of.underlying().element()?));
            }
            pieces.extend(listed("UNNEST(", &arrays, ")"));
        } else {
            let (call, outputs) = self.table_call(&function, arguments)?;
            let definitions = alias.iter().flat_map(|own| &own.columns);
            columns = if call.of.underlying().is_row() {
                self.fields_of(&call.of)?
            } else if !outputs.is_empty() {
                outputs
            } else if call.of == RECORD {
                let typed = |own: &ast::TableAliasColumnDef| {
                    let of = self.snapshot.written_type(own.data_type.as_ref()?)?;
                    Some((name(&own.name)?, of))
                };
                let all = definitions.map(typed).collect::<Option<Columns>>();
                all.filter(|all| !all.is_empty() && !has_ordinality)?
            } else {
                let own = alias
                    .as_ref()
                    .map_or(Some(function.1.clone()), |own| name(&own.name))?;
                vec![(own, call.of.clone())]
            };
            pieces.push(call.shown());
            if !has_ordinality {
                row = call.of;
            }
        }
        if is_lateral || self.uses() > before {
            pieces.insert(0, text("LATERAL "));
        }
        if has_ordinality {
            pieces.push(text(" WITH ORDINALITY"));
            columns.push(("ordinality".to_owned(), INT8));
        }
        Some(Source {
            row,
            is_function: true,
            ..Source::new(pieces, function.1, columns)
        })
    }
}
