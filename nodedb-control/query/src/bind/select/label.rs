//! Names of result columns that the statement does not name, as PostgreSQL chooses them.

use super::*;

/// Returns the name that PostgreSQL gives to an output column that has no alias.
pub fn output_name(e: &ast::Expr) -> String {
    use ast::Expr as E;
    strong_name(e).unwrap_or_else(|| match e {
        E::Cast {
            expr, data_type, ..
        } => strong_name(expr).unwrap_or_else(|| type_label(data_type)),
        E::TypedString(typed) => type_label(&typed.data_type),
        E::Interval(_) => "interval".to_owned(),
        E::Value(v) if matches!(v.value, ast::Value::Boolean(_)) => "bool".to_owned(),
        E::Case { else_result, .. } => else_result
            .as_deref()
            .and_then(strong_name)
            .unwrap_or_else(|| "case".to_owned()),
        E::Nested(inner) | E::CompoundFieldAccess { root: inner, .. } => output_name(inner),
        _ => "?column?".to_owned(),
    })
}

fn strong_name(e: &ast::Expr) -> Option<String> {
    use ast::Expr as E;
    Some(match e {
        E::Identifier(ident) => fold_case(ident),
        E::CompoundIdentifier(parts) => fold_case(parts.last()?),
        E::Nested(inner) | E::Collate { expr: inner, .. } => return strong_name(inner),
        E::CompoundFieldAccess { root, access_chain } => {
            let field = access_chain.iter().rev().find_map(|step| match step {
                ast::AccessExpr::Dot(E::Identifier(name)) => Some(fold_case(name)),
                _ => None,
            });
            return field.or_else(|| strong_name(root));
        }
        E::QualifiedWildcard(name, _) => schema_and_name(name).ok()?.1,
        E::Tuple(_) => "row".to_owned(),
        E::Cast { expr, .. } => return strong_name(expr),
        E::Function(f) => schema_and_name(&f.name).ok()?.1,
        E::Case { else_result, .. } => return strong_name(else_result.as_deref()?),
        E::Exists { .. } => "exists".to_owned(),
        E::Extract { .. } => "extract".to_owned(),
        E::Position { .. } => "position".to_owned(),
        E::Substring { .. } => "substring".to_owned(),
        E::Trim { trim_where, .. } => match trim_where {
            Some(ast::TrimWhereField::Leading) => "ltrim".to_owned(),
            Some(ast::TrimWhereField::Trailing) => "rtrim".to_owned(),
            _ => "btrim".to_owned(),
        },
        E::Overlay { .. } => "overlay".to_owned(),
        E::AtTimeZone { .. } => "timezone".to_owned(),
        E::BinaryOp {
            op: ast::BinaryOperator::Overlaps,
            ..
        } => "overlaps".to_owned(),
        E::Array(_) => "array".to_owned(),
        E::Subquery(query) => return first_name(&query.body),
        _ => return None,
    })
}

/// Returns the name of the first column of a query.
fn first_name(body: &ast::SetExpr) -> Option<String> {
    match body {
        ast::SetExpr::Select(select) => match select.projection.first()? {
            ast::SelectItem::UnnamedExpr(e) => Some(output_name(e)),
            ast::SelectItem::ExprWithAlias { alias, .. } => Some(fold_case(alias)),
            _ => None,
        },
        ast::SetExpr::Query(query) => first_name(&query.body),
        ast::SetExpr::SetOperation { left, .. } => first_name(left),
        ast::SetExpr::Values(_) => Some("column1".to_owned()),
        _ => None,
    }
}

fn type_label(declared: &ast::DataType) -> String {
    match nodedb_expr::type_name::data_type(declared) {
        Ok(data_type) if matches!(declared, ast::DataType::Array(_)) => {
            data_type.element_or_self().catalog_name().into_owned()
        }
        Ok(data_type) => data_type.catalog_name().into_owned(),
        Err(_) if matches!(declared, ast::DataType::Interval { .. }) => "interval".to_owned(),
        Err(_) => match declared {
            ast::DataType::Array(ast::ArrayElemTypeDef::SquareBracket(element, _)) => {
                type_label(element)
            }
            ast::DataType::Custom(name, _) if let Ok((_, name, _)) = schema_and_name(name) => name,
            _ => declared.to_string().to_ascii_lowercase(),
        },
    }
}
