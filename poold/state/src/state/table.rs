//! A copy-on-write map that is cheap to clone: clones share each object until one of them changes it.

use imbl::{OrdMap, ordmap::DiffItem};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::MapAccess, de::Visitor};
use std::{fmt, marker::PhantomData, sync::Arc};

/// A map of objects, ordered by id.
#[derive(Debug, Clone, PartialEq)]
pub struct Table<K: Ord + Clone, V>(OrdMap<K, Arc<V>>);

impl<K: Ord + Clone, V> Default for Table<K, V> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord + Clone, V: Clone> Table<K, V> {
    /// Returns the object with the given id.
    #[must_use]
    pub fn get(&self, id: &K) -> Option<&V> {
        self.0.get(id).map(Arc::as_ref)
    }

    /// Returns a mutable reference to an object, copying it first if it is shared.
    pub fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        self.0.get_mut(id).map(Arc::make_mut)
    }

    /// Inserts an object, replacing any with the same id.
    pub fn insert(&mut self, id: K, value: V) {
        self.0.insert(id, Arc::new(value));
    }

    /// Removes the object with this id from the table and returns it.
    pub fn remove(&mut self, id: &K) -> Option<Arc<V>> {
        self.0.remove(id)
    }

    /// Removes the objects that `keep` rejects.
    pub(crate) fn retain(&mut self, keep: impl Fn(&V) -> bool) {
        for (id, value) in &self.0.clone() {
            if !keep(value) {
                self.0.remove(id);
            }
        }
    }

    /// Edits the objects that `select` accepts.
    pub(crate) fn update(&mut self, select: impl Fn(&V) -> bool, edit: impl Fn(&mut V)) {
        for (id, value) in &self.0.clone() {
            if select(value)
                && let Some(value) = self.get_mut(id)
            {
                edit(value);
            }
        }
    }

    /// Returns the number of objects.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the table has no objects.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether an object has the given id.
    #[must_use]
    pub fn contains(&self, id: &K) -> bool {
        self.0.contains_key(id)
    }

    /// Iterates over ids and objects in ascending id order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.0.iter().map(|(id, value)| (id, value.as_ref()))
    }

    /// Iterates over the objects in ascending id order.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.0.iter().map(|(_, value)| value.as_ref())
    }

    /// For each ID whose object differs between this table and `other`, calls `change` with the ID and both objects.
    /// Subtrees that the two tables still share are skipped.
    pub fn changes(&self, other: &Self, mut change: impl FnMut(&K, Option<&V>, Option<&V>))
    where
        V: PartialEq,
    {
        if self.0.ptr_eq(&other.0) {
            return;
        }
        for item in self.0.diff(&other.0) {
            match item {
                DiffItem::Add(id, new) => change(id, None, Some(new)),
                DiffItem::Update { old: (id, old), new: (_, new) } => change(id, Some(old), Some(new)),
                DiffItem::Remove(id, old) => change(id, Some(old), None),
            }
        }
    }

    /// Iterates over the ids in ascending order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.0.keys()
    }
}

impl<K: Ord + Clone + Serialize, V: Serialize> Serialize for Table<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(id, value)| (id, value.as_ref())))
    }
}

impl<'de, K, V> Deserialize<'de> for Table<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Entries<K, V>(PhantomData<(K, V)>);

        impl<'de, K, V> Visitor<'de> for Entries<K, V>
        where
            K: Ord + Clone + Deserialize<'de>,
            V: Deserialize<'de>,
        {
            type Value = Table<K, V>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map of objects by id")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
                let mut map = OrdMap::new();
                while let Some((id, value)) = entries.next_entry::<K, V>()? {
                    map.insert(id, Arc::new(value));
                }
                Ok(Table(map))
            }
        }

        deserializer.deserialize_map(Entries(PhantomData))
    }
}

/// Serialises a table as a list of pairs, for ids that are neither text nor numbers; the named encoding accepts only
/// those as map keys.
pub(crate) mod pairs {
    use super::Table;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<K, V, S>(table: &Table<K, V>, serializer: S) -> Result<S::Ok, S::Error>
    where
        K: Ord + Clone + Serialize,
        V: Clone + Serialize,
        S: Serializer,
    {
        serializer.collect_seq(table.iter())
    }

    pub fn deserialize<'de, K, V, D>(deserializer: D) -> Result<Table<K, V>, D::Error>
    where
        K: Ord + Clone + Deserialize<'de>,
        V: Clone + Deserialize<'de>,
        D: Deserializer<'de>,
    {
        let mut table = Table::default();
        for (id, value) in Vec::<(K, V)>::deserialize(deserializer)? {
            table.insert(id, value);
        }
        Ok(table)
    }
}
