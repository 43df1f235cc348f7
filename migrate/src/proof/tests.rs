use super::*;

struct Plain(Vec<u8>);

impl HashedMemory for Plain {
    fn page_count(&self) -> u64 {
        (self.0.len() / PAGE_BYTES) as u64
    }
    fn present(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError> {
        Ok(vec![range])
    }
    fn read(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        let start = first.0 as usize * PAGE_BYTES;
        out.copy_from_slice(&self.0[start..start + out.len()]);
        Ok(())
    }
}

fn proof(memory: &Plain) -> MemoryProof {
    hash_memory(memory, 3, &AtomicBool::new(false)).unwrap().unwrap()
}

#[test]
fn kept_hashes_and_a_fresh_hash_agree() {
    let mut memory = Plain(vec![0; 1500 * PAGE_BYTES]);
    let mut kept = PageHashes::new(1500);
    for page in [0usize, 7, 512, 1499] {
        memory.0[page * PAGE_BYTES + 5] = page as u8 | 1;
        kept.set(PageIndex(page as u64), &memory.0[page * PAGE_BYTES..][..PAGE_BYTES]);
    }
    assert_eq!(proof(&memory), kept.combine());
    kept.set_zero(PageIndex(7));
    assert_ne!(proof(&memory).root, kept.combine().root);
    memory.0[7 * PAGE_BYTES + 5] = 0;
    assert_eq!(proof(&memory), kept.combine());
}

#[test]
fn a_difference_is_named_by_its_range_of_pages() {
    let mut memory = Plain(vec![1; 2000 * PAGE_BYTES]);
    let before = proof(&memory);
    assert_eq!(before.first_difference(&before, 2000), None);
    memory.0[700 * PAGE_BYTES] = 2;
    let difference = proof(&memory).first_difference(&before, 2000);
    assert_eq!(difference, Some(PageIndex(512)..PageIndex(1024)));
    let empty = PageHashes::new(2000).combine();
    assert_eq!(empty.first_difference(&before, 2000), Some(PageIndex(0)..PageIndex(512)));
}

#[test]
fn equal_content_at_another_place_is_a_difference() {
    let mut one = PageHashes::new(100);
    let mut other = PageHashes::new(100);
    one.set(PageIndex(3), &[9; PAGE_BYTES]);
    other.set(PageIndex(4), &[9; PAGE_BYTES]);
    assert_ne!(one.combine().root, other.combine().root);
}

#[test]
fn a_change_without_a_dirty_bit_is_found_where_the_sample_looks() {
    let every_eighth = Sample { stride: 8, first: 5 };
    for (sample, is_seen) in [(Sample::ALL, true), (every_eighth, true), (Sample::pick(64, 3), true)]
        .into_iter()
        .chain([(Sample { stride: 8, first: 4 }, false)])
    {
        let mut memory = Plain(vec![0; 64 * PAGE_BYTES]);
        let mut kept = PageHashes::sampled(64, sample);
        (0..32).for_each(|page| memory.0[page * PAGE_BYTES] = page as u8 + 1);
        (0..32).for_each(|page| {
            kept.set(PageIndex(page), &memory.0[page as usize * PAGE_BYTES..][..PAGE_BYTES])
        });
        let mut dirty = PageBitmap::new(64);
        let found =
            |memory: &Plain, dirty: &PageBitmap| kept.first_changed(memory, dirty).unwrap().map(|p| p.0);
        assert_eq!(found(&memory, &dirty), None);
        memory.0[21 * PAGE_BYTES + 8] = 1;
        assert_eq!(found(&memory, &dirty), is_seen.then_some(21));
        dirty.insert(PageIndex(21));
        assert_eq!(found(&memory, &dirty), None);
        memory.0[45 * PAGE_BYTES] = 1;
        assert_eq!(found(&memory, &dirty), is_seen.then_some(45), "it was zero");
    }
}

#[test]
fn a_sample_of_both_sides_is_the_same_whatever_they_know_besides() {
    let sample = Sample::pick(5000, 77);
    let (mut all, mut some) = (PageHashes::new(5000), PageHashes::sampled(5000, sample));
    for page in (0..5000).map(PageIndex) {
        all.set(page, &[(page.0 % 200) as u8 + 1; PAGE_BYTES]);
        some.set(page, &[(page.0 % 200) as u8 + 1; PAGE_BYTES]);
    }
    let count = (0..5000).filter(|page| sample.contains(PageIndex(*page))).count();
    assert!((900..=1024).contains(&count), "{count}");
    assert_eq!(all.restricted(sample).combine(), some.combine());
    assert_ne!(all.combine(), some.combine());
    // A sample with a zero stride, which a misbehaving peer may send, must not cause a panic.
    assert!(Sample { stride: 0, first: 0 }.contains(PageIndex(3)));
}

#[test]
fn hashes_of_a_whole_memory_have_a_limit() {
    let mut memory = Plain(vec![0; 64 * PAGE_BYTES]);
    (0..32).for_each(|page| memory.0[page * PAGE_BYTES] = 1);
    let hashes = PageHashes::of(&memory, 32).unwrap().unwrap();
    assert_eq!(hashes.get(PageIndex(31)), &hash_page(&memory.0[..PAGE_BYTES]));
    assert_eq!(hashes.get(PageIndex(32)), &ZERO_MARK);
    assert!(PageHashes::of(&memory, 31).unwrap().is_none());
}

#[test]
fn hashing_stops_when_told() {
    let memory = Plain(vec![1; 2000 * PAGE_BYTES]);
    assert_eq!(hash_memory(&memory, 2, &AtomicBool::new(true)).unwrap(), None);
}

#[test]
fn a_page_of_zeros_is_no_lost_write_only_where_free_pages_are_dropped() {
    struct Ballooned(Plain);
    impl HashedMemory for Ballooned {
        fn page_count(&self) -> u64 {
            self.0.page_count()
        }
        fn present(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError> {
            self.0.present(range)
        }
        fn read(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
            self.0.read(first, out)
        }
        fn drops_free_pages(&self) -> bool {
            true
        }
    }
    let mut memory = Ballooned(Plain(vec![7; 4 * PAGE_BYTES]));
    let (sent, clean) = (PageHashes::of_sample(&memory, Sample::ALL).unwrap(), PageBitmap::new(4));
    memory.0.0[PAGE_BYTES..2 * PAGE_BYTES + 1].fill(0);
    assert_eq!(sent.first_changed(&memory, &clean).unwrap(), Some(PageIndex(2)));
    assert_eq!(sent.first_changed(&memory.0, &clean).unwrap(), Some(PageIndex(1)));
}
