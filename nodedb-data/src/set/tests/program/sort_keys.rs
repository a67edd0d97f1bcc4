//! The sort keys of random programs.

use super::*;

/// Compares two rows without the order of ties.
fn compare_untied(by: &By, a: &Wanted, b: &Wanted) -> Ordering {
    match by {
        By::Key(_) => by.compare(a, b),
        _ => by.compare(
            a,
            &Wanted {
                id: a.id,
                ..b.clone()
            },
        ),
    }
}

fn check_keys(program: &Program, limit: u64) -> Result<(), TestCaseError> {
    let program = &program.confined();
    let shards: Vec<_> = (0..program.shards).map(Shard::new).collect();
    let mut writer = Writer {
        shards: shards.clone(),
        clock: 0,
        given: 0,
    };
    program.past.iter().for_each(|write| writer.apply(write));
    let snapshot = CommitTs(writer.clock);
    program.recent.iter().for_each(|write| writer.apply(write));
    let expected = wanted(program, &shards, snapshot);

    let session = Session::new(snapshot, 1 << 20);
    for shard in &shards {
        shard.pend_every.set(program.pend_every);
    }
    let sources = program.predicates.iter().map(Predicate::source).collect();
    let (set, order) = (program.set.clone(), program.by.order());
    let asked = SetQuery {
        limit: Some(limit),
        ..query(sources, set, order, Output::SortKeys)
    };
    let mut meanwhile = program.meanwhile.iter();
    let answer = session.run(&asked, &shards, program.units, || {
        if let Some(write) = meanwhile.next() {
            writer.apply(write);
        }
    });
    answer.unwrap();

    let mut got: Vec<(Vec<u8>, &Wanted)> = Vec::new();
    for batch in session.batches() {
        for row in 0..batch.num_rows() {
            let cell = |at: usize, of: DataType| value_at(batch.column(at), row, &of).unwrap();
            let Value::Bytea(key) = cell(0, DataType::Bytea) else {
                panic!("a sort key is bytes");
            };
            let found = expected.iter().find(|own| {
                cell(1, DataType::Int8) == Value::Int8(own.surrogate.into())
                    && cell(2, DataType::Int4) == Value::Int4(own.shard.into())
            });
            got.push((key, found.expect("the row is wanted")));
        }
    }
    prop_assert_eq!(got.len(), expected.len().min(limit as usize));
    let distinct: BTreeSet<u32> = got.iter().map(|(_, row)| row.surrogate).collect();
    prop_assert_eq!(distinct.len(), got.len(), "a row came twice");
    for ((_, row), other) in got.iter().zip(&expected) {
        prop_assert_eq!(compare_untied(&program.by, row, other), Ordering::Equal);
    }
    for pair in got.windows(2) {
        let order = compare_untied(&program.by, pair[0].1, pair[1].1);
        prop_assert_eq!(pair[0].0.cmp(&pair[1].0), order);
    }
    Ok(())
}

fn has_sort_key(by: &By) -> bool {
    !by.is_ranking() && !matches!(by, By::Any)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(200)))]

    #[test]
    fn sort_keys_are_those_of_the_first_rows(
        program in program(),
        by in by().prop_filter("only orders", has_sort_key),
        is_filtered in any::<bool>(),
        limit in 1u64..30,
    ) {
        let set = if is_filtered { program.set.clone() } else { SetExpr::All };
        check_keys(&Program { by, set, ..program }, limit)?;
    }
}
