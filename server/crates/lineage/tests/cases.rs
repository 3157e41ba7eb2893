//! The cases that the model leaves out.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use metastore_lineage::{Catalog, Refusal, Restore, Source, State};

const HOUR_MS: i64 = 3_600_000;

fn backup(id: &str, hour: i64, revision: i64) -> State {
    State {
        incarnation: id.to_owned(),
        time_ms: hour * HOUR_MS,
        revision,
        bytes: 10,
        source: Source::Backup(format!("{id}/{hour}")),
    }
}

fn catalog(states: &[&State]) -> Catalog {
    Catalog {
        records: Vec::new(),
        states: states.iter().copied().cloned().collect(),
        now_ms: 10 * HOUR_MS,
    }
}

fn restore(catalog: &mut Catalog, id: &str, state: &State, stopped: Option<&str>) {
    let record = catalog.record(Restore {
        id,
        revision: 1000,
        state,
        line: None,
        stopped,
    });
    catalog.records.push(record);
    catalog.now_ms += 10 * HOUR_MS;
}

fn chosen(catalog: &Catalog, wanted: Option<&str>) -> State {
    catalog.choose(wanted).unwrap().unwrap().state
}

#[test]
fn files_without_a_record_need_a_choice_only_if_several_ids_have_data() {
    let (old, new, empty) = (backup("a", 1, 5), backup("a", 2, 6), backup("b", 3, 1));
    assert_eq!(chosen(&catalog(&[&new, &old, &empty]), None), new);

    let both = catalog(&[&new, &backup("b", 3, 2)]);
    assert_eq!(
        both.choose(None).unwrap_err().to_string(),
        "2 lines have data: b (until 1970-01-01T03:00:00Z, revision 2, 10 bytes), \
         a (until 1970-01-01T02:00:00Z, revision 6, 10 bytes)"
    );
    assert_eq!(chosen(&both, Some("a")), new);
    for catalog in [both, Catalog::default()] {
        let choice = catalog.choose(Some("typo"));
        assert!(matches!(choice, Err(Refusal::UnknownLine(..))));
    }
}

#[test]
fn a_running_cluster_adopts_earlier_files_only_if_it_was_restored() {
    let (old, restored) = (backup("a", 1, 5), backup("b", 2, 1_000_000_005));
    assert_eq!(catalog(&[&old, &backup("b", 2, 9)]).adopt("b"), None);

    let mut catalog = catalog(&[&old, &restored]);
    catalog.records.extend(catalog.adopt("b"));
    assert_eq!(chosen(&catalog, None), restored);
    assert_eq!(catalog.adopt("b"), None);

    catalog.states.push(backup("a", 11, 6));
    assert_eq!(catalog.lines().len(), 2, "it was a drill");
}

#[test]
fn a_running_cluster_does_not_adopt_one_that_ran_beside_it() {
    let own = [1, 3].map(|hour| backup("b", hour, 1_000_000_005 + hour));
    assert_eq!(
        catalog(&[&own[0], &backup("a", 2, 5), &own[1]]).adopt("b"),
        None
    );
}

#[test]
fn a_repeated_restore_does_not_replace_itself() {
    let first = backup("a", 1, 5);
    let mut catalog = catalog(&[&first]);
    restore(&mut catalog, "b", &first, None);
    restore(&mut catalog, "b", &first, None);
    assert_eq!(catalog.records[1].replaces, catalog.records[0].replaces);
}

#[test]
fn neither_a_wrong_clock_nor_a_return_to_a_volume_snapshot_hides_the_newest_backup() {
    let newest = backup("a", 2, 6);
    for other in [backup("a", 9000, 5), backup("a", 1, 7)] {
        assert_eq!(chosen(&catalog(&[&other, &newest]), None), newest);
    }
}

#[test]
fn an_older_backup_in_a_new_cluster_replaces_the_line_only_with_its_first_write() {
    let (old, new) = (backup("a", 1, 5), backup("a", 2, 6));
    let mut catalog = catalog(&[&old, &new]);
    restore(&mut catalog, "b", &old, None);
    assert!(matches!(
        catalog.choose(None),
        Err(Refusal::SeveralLines(_))
    ));
    assert_eq!(chosen(&catalog, Some("a")), new);
    assert_eq!(chosen(&catalog, Some("b")), old);

    let written = backup("b", 11, 1001);
    catalog.states.push(written.clone());
    assert_eq!(chosen(&catalog, None), written);
}

#[test]
fn an_upload_that_was_in_flight_at_the_loss_starts_no_second_line() {
    let (first, late) = (backup("a", 1, 5), backup("a", 9, 6));
    let mut catalog = catalog(&[&first]);
    restore(&mut catalog, "b", &first, None);
    catalog.states.extend([late.clone(), backup("b", 11, 1000)]);
    assert_eq!(chosen(&catalog, None), late);

    let written = backup("b", 12, 1001);
    catalog.states.push(written.clone());
    assert_eq!(chosen(&catalog, None), written);
}

#[test]
fn restoring_the_original_into_its_empty_replacement_joins_their_lines() {
    let original = backup("a", 1, 5);
    let mut catalog = catalog(&[&original, &backup("b", 2, 3)]);
    restore(&mut catalog, "c", &original, Some("b"));
    assert_eq!(chosen(&catalog, None), original);
}

#[test]
fn a_second_attempt_at_an_in_place_restore_replaces_the_first() {
    let (old, new) = (backup("a", 1, 5), backup("a", 2, 6));
    let mut catalog = catalog(&[&old, &new]);
    restore(&mut catalog, "b", &new, Some("a"));
    restore(&mut catalog, "c", &old, Some("a"));
    assert_eq!(chosen(&catalog, None), old);
}

#[test]
fn replaced_data_does_not_come_back_when_its_successor_is_deleted() {
    let first = backup("a", 1, 5);
    let mut catalog = catalog(&[&first]);
    restore(&mut catalog, "b", &first, None);
    let written = backup("b", 11, 1001);
    catalog.states.push(written.clone());
    restore(&mut catalog, "c", &written, None);
    catalog.states.pop();
    assert_eq!(catalog.choose(None), Err(Refusal::OnlyReplacedData));
}

#[test]
fn a_recovery_during_a_drill_never_gives_the_stale_data_that_both_began_with() {
    let first = backup("a", 1, 5);
    let mut catalog = catalog(&[&first]);
    restore(&mut catalog, "drill", &first, None);
    restore(&mut catalog, "b", &first, None);
    let (written, idle) = (backup("b", 21, 1001), backup("drill", 22, 1000));
    catalog.states.extend([written.clone(), idle.clone()]);

    let Err(Refusal::SeveralLines(lines)) = catalog.choose(Some("a")) else {
        panic!("{:?}", catalog.choose(Some("a")));
    };
    let choices = lines.iter().map(|line| chosen(&catalog, Some(&line.name)));
    assert_eq!(choices.collect::<Vec<_>>(), [idle, written]);
}

#[test]
fn a_cluster_that_goes_back_to_its_old_volumes_is_no_longer_replaced() {
    let (old, newest) = (backup("a", 1, 5), backup("a", 2, 6));
    let mut catalog = catalog(&[&old, &newest, &backup("a", 9000, 4)]);
    restore(&mut catalog, "b", &old, Some("a"));
    assert_eq!(chosen(&catalog, None), old, "a wrong clock is no return");

    let mut catalog = self::catalog(&[&old, &newest]);
    restore(&mut catalog, "b", &old, Some("a"));
    let returned = backup("a", 11, 7);
    catalog.states.push(returned.clone());
    assert_eq!(chosen(&catalog, Some("a")), returned);
    assert_eq!(catalog.lines().len(), 2);
    assert!(catalog.ancestors("b").is_empty());
}
