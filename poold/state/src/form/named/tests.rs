//! Compares the decoder with `rmp_serde`, and feeds it malformed input.

use super::{append, read};
use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::IpAddr};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Unit;

/// A recursive type with every shape of serde's data model that a pool state can have.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Tree {
    Leaf,
    Units((), Unit),
    Numbers(u8, u64, i32, f32, f64),
    Record { flag: bool, text: String, address: Option<IpAddr>, hash: [u8; 4] },
    Boxed(Box<Tree>),
    List(Vec<Tree>),
    Map(BTreeMap<u64, Tree>),
}

fn tree() -> impl Strategy<Value = Tree> {
    let leaf = prop_oneof![
        Just(Tree::Leaf),
        Just(Tree::Units((), Unit)),
        any::<(u8, u64, i32, i16)>().prop_map(|(a, b, c, d)| Tree::Numbers(
            a,
            b,
            c,
            d.into(),
            f64::from(d) / 7.0
        )),
        any::<(bool, String, Option<IpAddr>, [u8; 4])>()
            .prop_map(|(flag, text, address, hash)| Tree::Record { flag, text, address, hash }),
    ];
    leaf.prop_recursive(4, 64, 20, |inner| {
        prop_oneof![
            inner.clone().prop_map(|tree| Tree::Boxed(Box::new(tree))),
            prop::collection::vec(inner.clone(), 0..20).prop_map(Tree::List),
            prop::collection::btree_map(any::<u64>(), inner, 0..20).prop_map(Tree::Map),
        ]
    })
}

fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    append(&mut bytes, value).unwrap();
    bytes
}

proptest! {
    #[test]
    fn a_value_is_decoded_and_a_truncated_one_is_an_error(tree in tree(), cut: prop::sample::Index) {
        let bytes = encode(&tree);
        prop_assert_eq!(read(&bytes), Ok(tree));
        prop_assert!(read::<Tree>(&bytes[..cut.index(bytes.len())]).is_err());
    }

    #[test]
    fn corrupt_input_is_an_error_or_decodes_as_with_rmp_serde(tree in tree(), at: prop::sample::Index, byte: u8) {
        let mut bytes = encode(&tree);
        *at.get_mut(&mut bytes) = byte;
        if let Ok(ours) = read::<Tree>(&bytes) {
            // Compare the encodings, since a corrupt float may be NaN.
            prop_assert_eq!(encode(&ours), encode(&rmp_serde::from_slice::<Tree>(&bytes).unwrap()));
        }
    }
}

#[test]
fn an_unknown_field_is_an_error_that_names_its_path() {
    #[derive(Serialize)]
    struct Newer {
        vcpus: u8,
        colour: u8,
    }
    #[derive(Debug, Deserialize)]
    struct Older {
        #[serde(rename = "vcpus")]
        _vcpus: u8,
    }
    let bytes = encode(&BTreeMap::from([("vms", BTreeMap::from([(7, Newer { vcpus: 1, colour: 2 })]))]));
    let error = read::<BTreeMap<String, BTreeMap<u64, Older>>>(&bytes).unwrap_err();
    assert_eq!(error, "unknown field vms.7.colour");
}

#[test]
fn wrong_types_surplus_elements_deep_nesting_and_huge_lengths_are_errors() {
    assert!(read::<()>(&encode(&Unit)).is_err());
    assert_eq!(read::<(u8, u8)>(&encode(&(1, 2, 3))).unwrap_err(), "there are more elements than expected");
    assert_eq!(read::<Tree>(&b"\x81\xa5Boxed".repeat(100_000)).unwrap_err(), "the data is nested too deeply");
    assert_eq!(read::<Vec<u64>>(b"\xdd\xff\xff\xff\xff").unwrap_err(), "the data is truncated");
}
