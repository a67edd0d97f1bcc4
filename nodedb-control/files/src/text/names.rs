//! Makes the names of tables and columns from those in a file, and matches a file's columns with those of a table.

use std::collections::HashSet;

use nodedb_types::limits::NAME_BYTES_MAX;

/// Writes a text in lower case, with underscores between its words: `Order Date` and `orderDate` become `order_date`.
/// `prefix` is put before a leading digit. The result is empty if the text has no letter or digit.
pub fn normalized(text: &str, prefix: &str) -> String {
    let (mut name, mut last) = (String::new(), ' ');
    let is_kept = |c: char| c.is_alphanumeric() || c == '_';
    for c in text.chars() {
        if is_kept(c) {
            if name.is_empty() && c.is_numeric() {
                name.push_str(prefix);
            } else if !name.is_empty()
                && (!is_kept(last) || last.is_lowercase() && c.is_uppercase())
            {
                name.push('_');
            }
            name.extend(c.to_lowercase());
        }
        last = c;
    }
    name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
    name
}

/// Returns a name for the table of a file. As a rule, it needs no quotes.
pub fn of_table(file: &str) -> String {
    let stem = file
        .rsplit(['/', '\\'])
        .next()
        .and_then(|name| name.split('.').next());
    match normalized(stem.unwrap_or_default(), "t_") {
        name if name.is_empty() => "imported".to_owned(),
        name => name,
    }
}

/// Returns distinct, normalized names for the columns of a new table.
pub fn of_columns<'a>(headers: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut taken = HashSet::new();
    let name = |(mut number, header): (usize, &str)| {
        let stem = match normalized(header, "c_") {
            none if none.is_empty() => format!("column{number}"),
            stem => stem,
        };
        let mut name = stem.clone();
        while !taken.insert(name.clone()) {
            let suffix = format!("_{number}");
            name = [
                &stem[..stem.floor_char_boundary(NAME_BYTES_MAX - suffix.len())],
                &suffix,
            ]
            .concat();
            number += 1;
        }
        name
    };
    (1..).zip(headers).map(name).collect()
}

/// Finds the column for a header: the one of that name, or else the only one that differs just in case and punctuation.
pub fn matching(header: &str, columns: &[&str]) -> Option<usize> {
    columns.iter().position(|name| *name == header).or_else(|| {
        let letters = |name: &str| normalized(name, "c_").replace('_', "");
        let wanted = Some(letters(header)).filter(|own| !own.is_empty())?;
        let mut alike = (0..columns.len()).filter(|at| letters(columns[*at]) == wanted);
        alike.next().filter(|_| alike.next().is_none())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_suggest_names() {
        assert_eq!(
            of_table("C:\\data\\Sales Q1 (final).csv.gz"),
            "sales_q1_final"
        );
        assert_eq!(of_table("2026.tsv"), "t_2026");
        assert_eq!(of_table(".csv"), "imported");
    }
}
