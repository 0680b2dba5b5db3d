//! Export and import.

use openraft_tables::{Error, ErrorKind, Pool, Store, Table, Writer};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tempfile::TempDir;

use crate::model::{self, DATA, Model, carry_out, write};

fn empty() -> (Store, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Store::open(dir.path(), &Pool::new(1 << 17), 1 << 20).unwrap(), dir)
}

fn exported(store: &Store) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.view().export(&mut bytes).unwrap();
    bytes
}

#[test]
fn an_import_has_the_rows_and_goes_on_with_the_hash() {
    let (mut rng, (source, _one), (target, dir)) = (SmallRng::seed_from_u64(1), empty(), empty());
    (0..60).for_each(|_| write(&source, |tables| carry_out(tables, &model::batch(&mut rng))).unwrap());
    let stream = [&exported(&source)[..], b"behind"].concat();
    let mut input = &stream[..];
    target.load(|tables| tables.import(&mut input)).and(target.sync()).unwrap();
    assert_eq!(input, b"behind");
    drop(target);
    let (target, batch) =
        (Store::open(dir.path(), &Pool::default(), 1 << 20).unwrap(), model::batch(&mut rng));
    [&source, &target]
        .into_iter()
        .for_each(|store| write(store, |tables| carry_out(tables, &batch)).unwrap());
    assert!(exported(&target) == exported(&source) && target.view().hash_of_writes().is_some());
    assert_eq!(Model::of(&target.view()).unwrap(), Model::of(&source.view()).unwrap());
}

#[test]
fn tables_that_were_loaded_in_another_way_have_no_hash() {
    let (store, _dir) = empty();
    store.load(|_| Ok::<_, Error>(())).unwrap();
    write(&store, |tables| tables.put(DATA, "a", "1")).unwrap();
    assert_eq!(store.view().hash_of_writes(), None);
}

fn rehash(store: &Store) -> Option<u64> {
    store.write(Writer::rehash).unwrap();
    store.view().hash_of_writes()
}

#[test]
fn a_rehash_depends_only_on_the_rows() {
    let (mut rng, (source, _one), (copy, _other)) = (SmallRng::seed_from_u64(2), empty(), empty());
    for _ in 0..10 {
        (0..6).for_each(|_| write(&source, |tables| carry_out(tables, &model::batch(&mut rng))).unwrap());
        source.sync().unwrap();
    }
    write(&source, |tables| carry_out(tables, &model::batch(&mut rng))).unwrap();
    copy.load(|tables| tables.import(&mut &exported(&source)[..])).unwrap();
    copy.load(|tables| {
        tables.put(Table::local("records"), "a", "1");
        tables.delete(Table::new("empty"), "a");
        Ok::<_, Error>(())
    })
    .unwrap();
    let hash = rehash(&source);
    assert!(hash.is_some());
    assert_eq!(rehash(&copy), hash);
    write(&copy, |tables| tables.put(DATA, "one more row", "")).unwrap();
    assert_ne!(rehash(&copy), hash);
}

/// Replicas of different releases compare the result.
#[test]
fn a_rehash_equals_the_hash_of_writing_the_rows_in_order() {
    let (store, _dir) = empty();
    write(&store, |tables| {
        tables.put(DATA, "a", "1");
        tables.put(DATA, "b", "");
        tables.put(Table::slotted("s").of("a"), "k", "2");
    })
    .unwrap();
    let written = store.view().hash_of_writes();
    assert_eq!(rehash(&store), written);
}

fn sample() -> Vec<u8> {
    let (store, _dir) = empty();
    write(&store, |tables| {
        tables.put(Table::slotted("s").of("a"), "k", "2");
        tables.put(DATA, "b", "");
        tables.put(DATA, "a", "1");
        tables.delete(Table::new("empty"), "a");
        tables.delete_range(DATA, "x".."y");
        tables.delete_range(DATA, "z"..);
    })
    .unwrap();
    exported(&store)
}

#[test]
fn stream_and_hash_never_change() {
    let stream = sample();
    let rows = b"\x01\x06\0\0\0p:data\x02\x01\0\0\0a\x01\0\0\x001\x02\x01\0\0\0b\0\0\0\0\
        \x01\x03\0\0\0s:s\x02\x05\0\0\0\x3e\x43\x01ak\x01\0\0\x002\0";
    assert_eq!((&stream[..2], &stream[10..]), (&[1, 1][..], &rows[..]));
    assert_eq!(u64::from_le_bytes(stream[2..10].try_into().unwrap()), 9_977_430_256_719_275_543);
}

#[test]
fn a_stream_that_is_cut_is_refused_and_one_that_is_altered_is_refused_or_read_exactly() {
    let (stream, (store, _dir), mut rng) = (sample(), empty(), SmallRng::seed_from_u64(1));
    // The batch fails in the end, so the store stays empty.
    let import = |bytes: &[u8]| {
        let (mut input, mut result) = (bytes, Ok(Vec::new()));
        let undone = store.write(|tables| {
            let mut again = Vec::new();
            result = tables.import(&mut input).and_then(|()| tables.export(&mut again)).map(|()| again);
            Err::<(), Box<dyn std::error::Error>>("undone".into())
        });
        assert!(
            undone.is_err() && result.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::Other)
        );
        result.map(|again| assert_eq!(again, bytes[..bytes.len() - input.len()]))
    };
    assert!(import(&stream).is_ok() && (0..stream.len()).all(|len| import(&stream[..len]).is_err()));
    let refused = (0..3_000).filter(|_| {
        let mut altered = stream.clone();
        (0..rng.random_range(1..4)).for_each(|_| {
            altered[rng.random_range(0..stream.len())] = rng.random::<u8>() >> rng.random_range(0..8)
        });
        import(&altered).is_err()
    });
    assert!((1_500..3_000).contains(&refused.count()));
}
