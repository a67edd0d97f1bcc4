//! Limits that only fall: lines per function, fields per struct, files per type, and token rewrites. A crate also has a
//! fixed limit of lines.
//!
//! Each number is what the product code measures today. The rule fails when the code exceeds a
//! number. It also fails when the code is below it, so that an improvement is recorded here and
//! cannot be lost later. Never raise a number.
//!
//! A limit stands for a property, such as "an edit compiles little" or "few files know this object". Code that is moved
//! or reshaped only to stay below a number loses that property.

use std::collections::BTreeMap;

use super::Problem;
use super::lexer::{Line, find_word, is_word, item_end};
use super::tree::{Tree, is_test_file};

const OWN_PATH: &str = "xtask/src/tidy/ratchets.rs";

/// Limits on the size of one kind of item.
struct Ratchet {
    /// The keyword that starts an item.
    keyword: &'static str,
    unit: &'static str,
    /// The size of an item, given its lines.
    measure: fn(&[Line]) -> usize,
    /// The size of the largest item.
    size_max: usize,
    /// An item above this size counts as large.
    large: usize,
    /// The number of large items.
    large_count_max: usize,
    fix: &'static str,
}

const RATCHETS: &[Ratchet] = &[
    Ratchet {
        keyword: "fn",
        unit: "lines",
        measure: <[Line]>::len,
        size_max: 197,
        large: 100,
        large_count_max: 23,
        fix: "split the function into steps with names",
    },
    Ratchet {
        keyword: "struct",
        unit: "fields",
        measure: fields,
        size_max: 41,
        large: 20,
        large_count_max: 4,
        fix: "move fields that change together into a struct of their own",
    },
];

/// The file with the table of token rewrites, which has one entry per line.
const REWRITES_PATH: &str = "nodedb-control/sql/src/rewrite/mod.rs";
const REWRITES_MAX: usize = 4;

/// The largest objects, each with the folder of its code and the number of files there that can reach all of it. A file
/// can if it has an `impl` block of the type or takes a reference to it.
const REACHING_FILES_MAX: &[(&str, &str, usize)] = &[
    ("nodedb-control/src/", "Session", 56),
    ("nodedb-control/query/src/", "Binder", 114),
    ("nodedb-data/src/core/", "State", 45),
];

/// The files outside of the folders `object/` that name a variant of `catalog::object::Kind`.
const KIND_FILES_MAX: usize = 15;

/// The lines of a crate without its tests. An edit compiles its whole crate, so a larger one is cut along its layers.
const CRATE_LINES_MAX: usize = 65_000;
/// The data plane is one crate, so that the functions which a core calls for each row are inlined. Only the server imports it.
const DATA_LINES_MAX: usize = 80_000;

/// One function or struct.
struct Item<'a> {
    path: &'a str,
    line: usize,
    name: &'a str,
    size: usize,
}

/// Compares the product code with every limit.
pub(crate) fn check(tree: &Tree) -> Vec<Problem> {
    let sizes = RATCHETS.iter().flat_map(|ratchet| ratchet.check(tree));
    let types = REACHING_FILES_MAX.iter();
    let types = types.filter_map(|(folder, name, max)| reaching_files(tree, folder, name, *max));
    let others = rewrites(tree, REWRITES_MAX)
        .into_iter()
        .chain(kind_files(tree, KIND_FILES_MAX))
        .chain(crate_sizes(tree, CRATE_LINES_MAX));
    sizes.chain(types).chain(others).collect()
}

/// The product code of each file, with the name of its crate.
fn product(tree: &Tree) -> impl Iterator<Item = (&str, impl Iterator<Item = &Line>)> {
    let files = tree.rust().filter(|(path, _)| !is_test_file(path));
    files.filter_map(|(path, file)| {
        let (package, _) = path.split_once("/src/")?;
        Some((package, file.lines.iter().filter(|line| !line.test)))
    })
}

fn reaching_files(tree: &Tree, folder: &str, name: &str, max: usize) -> Option<Problem> {
    let reaches = |line: &Line| {
        let is_impl = line.code.trim_start().starts_with("impl");
        find_word(&line.code, name).any(|at| {
            // What stands before the type's path, without a lifetime, `mut` or the parameters of `impl`.
            let before = line.code[..at]
                .trim_end_matches(|c| is_word(c) || c == ':')
                .trim_end();
            let before = before.strip_suffix("mut").unwrap_or(before).trim_end();
            let before = match before.rsplit_once('\'') {
                Some((rest, lifetime)) if lifetime.chars().all(is_word) => rest,
                _ => before,
            };
            let is_path = line.code[at + name.len()..].starts_with("::");
            let is_subject = is_impl && !before.ends_with(['<', ',']);
            !is_path && (is_subject || before.ends_with('&') || before.ends_with("Rc<"))
        })
    };
    let files = tree
        .rust()
        .filter(|(path, _)| path.starts_with(folder) && !is_test_file(path));
    let count = files
        .filter(|(_, file)| file.lines.iter().any(|line| !line.test && reaches(line)))
        .count();
    let what = format!("files in {folder} that can reach all of `{name}`");
    if count > max {
        let what = format!("{count} {what}, at most {max} are allowed");
        let fix = "pass only the parts that the code needs; a free function that takes the whole object is no fix";
        return Some(Problem::new(OWN_PATH, 0, what, fix));
    }
    slack(&what, count, max)
}

fn kind_files(tree: &Tree, max: usize) -> Option<Problem> {
    let imports = |code: &str| code.contains("object::") && find_word(code, "Kind").count() > 0;
    let names_variant = |code: &str| {
        let mut rests = find_word(code, "Kind").map(|at| &code[at + "Kind".len()..]);
        rests.any(|rest| {
            rest.strip_prefix("::")
                .is_some_and(|name| name.starts_with(char::is_uppercase))
        })
    };
    let is_counted =
        |path: &str| path.contains("/src/") && !path.contains("/object/") && !is_test_file(path);
    let files = tree.rust().filter(|(path, file)| {
        let code = || {
            file.lines
                .iter()
                .filter(|line| !line.test)
                .map(|line| &*line.code)
        };
        is_counted(path) && code().any(imports) && code().any(names_variant)
    });
    let (count, what) = (files.count(), "files that name a kind of catalog object");
    if count > max {
        let what = format!("{count} {what}, at most {max} are allowed");
        let fix = "read the kind's rules, or move the code to the kind's own module";
        return Some(Problem::new(OWN_PATH, 0, what, fix));
    }
    slack(what, count, max)
}

fn crate_sizes(tree: &Tree, max: usize) -> Vec<Problem> {
    let mut sizes = BTreeMap::<&str, usize>::new();
    for (package, lines) in product(tree) {
        *sizes.entry(package).or_default() += lines.count();
    }
    let max_of = |package: &str| {
        if package == "nodedb-data" {
            DATA_LINES_MAX
        } else {
            max
        }
    };
    let problem = |(package, size): (&str, usize)| {
        let max = max_of(package);
        let what = format!("{size} lines without tests, at most {max} are allowed");
        let fix = "cut the crate along its layers; moving a small file to a neighbour is no fix";
        Problem::new(&format!("{package}/Cargo.toml"), 0, what, fix)
    };
    sizes
        .into_iter()
        .filter(|(package, size)| *size > max_of(package))
        .map(problem)
        .collect()
}

impl Ratchet {
    fn check(&self, tree: &Tree) -> Vec<Problem> {
        let (keyword, unit) = (self.keyword, self.unit);
        let items = self.items(tree);
        let mut problems = Vec::new();
        for item in items.iter().filter(|item| item.size > self.size_max) {
            let what = format!(
                "`{keyword} {}` has {} {unit}, at most {} are allowed",
                item.name, item.size, self.size_max
            );
            problems.push(Problem::new(item.path, item.line, what, self.fix));
        }
        let largest = items.iter().map(|item| item.size).max().unwrap_or(0);
        let what = format!("{unit} of the largest `{keyword}`");
        problems.extend(slack(&what, largest, self.size_max));

        let large = items.iter().filter(|item| item.size > self.large);
        let large: Vec<String> = large
            .map(|item| {
                format!(
                    "\n      {}:{}: {} ({})",
                    item.path, item.line, item.name, item.size
                )
            })
            .collect();
        let what = format!("`{keyword}` items with more than {} {unit}", self.large);
        problems.extend(slack(&what, large.len(), self.large_count_max));
        if large.len() > self.large_count_max {
            let (count, max, list) = (large.len(), self.large_count_max, large.concat());
            let what = format!("{count} {what}, at most {max} are allowed:{list}");
            problems.push(Problem::new(OWN_PATH, 0, what, self.fix));
        }
        problems
    }

    fn items<'a>(&self, tree: &'a Tree) -> Vec<Item<'a>> {
        let mut items = Vec::new();
        let is_product = |path: &str| path.contains("/src/") && !is_test_file(path);
        for (path, file) in tree.rust().filter(|(path, _)| is_product(path)) {
            for (at, line) in file.lines.iter().enumerate().filter(|(_, line)| !line.test) {
                if let Some(name) = declared(&line.code, self.keyword) {
                    items.push(Item {
                        path,
                        line: at + 1,
                        name,
                        size: (self.measure)(&file.lines[at..=item_end(&file.lines, at)]),
                    });
                }
            }
        }
        items
    }
}

/// The name after `keyword`. The type `fn(u8)` has none.
pub(crate) fn declared<'a>(code: &'a str, keyword: &'a str) -> Option<&'a str> {
    let rest = code[find_word(code, keyword).next()? + keyword.len()..].trim_start();
    rest.split(|c| !is_word(c))
        .next()
        .filter(|name| !name.is_empty())
}

/// Counts the lines `name: Type` of a formatted struct.
fn fields(lines: &[Line]) -> usize {
    let body = lines
        .iter()
        .skip_while(|line| !line.code.contains('{'))
        .skip(1);
    body.filter(|line| {
        line.code
            .split_whitespace()
            .take(2)
            .any(|word| word.ends_with(':'))
    })
    .count()
}

fn rewrites(tree: &Tree, max: usize) -> Option<Problem> {
    let lines = &tree.get(REWRITES_PATH)?.lines;
    let start = lines
        .iter()
        .position(|line| line.code.contains("const REWRITES"))?;
    let entries = lines[start + 1..=item_end(lines, start)].iter();
    let count = entries
        .filter(|line| line.code.trim_end().ends_with(','))
        .count();
    if count > max {
        let what = format!("{count} token rewrites, at most {max} are allowed");
        let fix = "parse the construct in nodedb-control/sql/src/statement or in the dialect";
        return Some(Problem::new(REWRITES_PATH, start + 1, what, fix));
    }
    slack("token rewrites", count, max)
}

/// A limit that the code no longer reaches.
fn slack(what: &str, measured: usize, limit: usize) -> Option<Problem> {
    let what = format!("{what}: {measured}, but the limit is still {limit}");
    (measured < limit).then(|| Problem::new(OWN_PATH, 0, what, "lower the limit"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "struct A<T>\nwhere\n    T: Copy,\n{\n    pub(crate) a: fn(u8),\n    // b: u8\n    c: x::Y<\n        x::Z,\n    >,\n}\n\
                          fn f() {\n    g();\n}\nfn g();\n#[test]\nfn t() {\n\n\n\n}\n";

    #[test]
    fn items_of_the_product_are_measured() {
        let tree = Tree::of(&[("a/src/a.rs", SOURCE), ("a/src/tests.rs", SOURCE)]);
        let sizes = |ratchet: &Ratchet| -> Vec<(&str, usize)> {
            let items = ratchet.items(&tree);
            items.iter().map(|item| (item.name, item.size)).collect()
        };
        assert_eq!(sizes(&RATCHETS[0]), [("f", 3), ("g", 1)]);
        assert_eq!(sizes(&RATCHETS[1]), [("A", 2)]);
    }

    #[test]
    fn files_that_can_reach_an_object_are_counted() {
        let reaches = |text| {
            reaching_files(&Tree::of(&[("a/b/src/a.rs", text)]), "a/b/src/", "Big", 0).is_some()
        };
        for text in [
            "impl<'a> Big<'a> {}",
            "impl Drop for Big<'_> {}",
            "fn f(big: &mut Big<'_>) {}",
            "struct Guard<'s> { big: &'s mut Big }",
            "fn f(big: &super::Big) {}",
            "fn f(big: Rc<Big>) {}",
        ] {
            assert!(reaches(text), "{text}");
        }
        for text in [
            "use super::Big;",
            "fn f(part: &BigPart) {}",
            "let a = &Big::new();",
            "impl From<Big> for Part {}",
        ] {
            assert!(!reaches(text), "{text}");
        }
    }

    #[test]
    fn the_lines_of_a_nested_crate_are_its_own() {
        let tree = Tree::of(&[
            ("a/src/a.rs", "fn f() {}"),
            ("a/b/src/a.rs", "fn f() {\n\n}"),
            ("a/b/src/tests.rs", "fn f() {}"),
        ]);
        assert!(crate_sizes(&tree, 3).is_empty());
        assert_eq!(crate_sizes(&tree, 2).len(), 1);
    }

    #[test]
    fn files_that_name_a_kind_of_object_are_counted() {
        let named = "use super::object::Kind;\nconst A: Kind = Kind::View;";
        let tree = Tree::of(&[
            ("a/src/a.rs", named),
            ("a/src/object/a.rs", named),
            (
                "a/src/b.rs",
                "use super::object::Kind;\nfn f() { Kind::all(); }",
            ),
            ("a/src/c.rs", "const A: Kind = Kind::View;"),
        ]);
        let problems = [0, 1, 2].map(|max| kind_files(&tree, max).is_some());
        assert_eq!(problems, [true, false, true]);
    }

    #[test]
    fn a_limit_is_neither_exceeded_nor_left_above_the_code() {
        let tree = Tree::of(&[("a/src/a.rs", SOURCE)]);
        let problems = |size_max, large_count_max| {
            let ratchet = Ratchet {
                size_max,
                large: 2,
                large_count_max,
                ..RATCHETS[0]
            };
            ratchet.check(&tree).len()
        };
        assert_eq!(problems(3, 1), 0);
        assert_eq!(
            [
                problems(2, 1),
                problems(4, 1),
                problems(3, 0),
                problems(3, 2)
            ],
            [1; 4]
        );
    }

    #[test]
    fn rewrites_are_counted() {
        let tree = Tree::of(&[(
            REWRITES_PATH,
            "const REWRITES: &[Rewrite] = &[\n    a,\n    // b,\n    c,\n];\n",
        )]);
        assert_eq!(
            [1, 2, 3].map(|max| rewrites(&tree, max).is_some()),
            [true, false, true]
        );
    }
}
