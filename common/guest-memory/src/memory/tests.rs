//! Tests of guest memory: page access and address layout.

use super::*;

#[test]
fn memory_above_three_gib_goes_on_at_four() {
    let layout = |size| layout(ByteCount(size), ByteCount(size));
    assert_eq!(layout(1 << 30), [(0, 0, 1 << 30)]);
    assert_eq!(layout(5 << 30), [(0, 0, 3 << 30), (4 << 30, 3 << 30, 2 << 30)]);
}

#[test]
fn room_for_more_lies_above_in_few_parts() {
    let (boot, size) = (ByteCount(4 << 30), size_with_hotplug(ByteCount(4 << 30), ByteCount((5 << 30) - 7)));
    let parts = &layout(size, boot)[2..];
    assert_eq!((size.0, parts.len()), (5 << 30, 8));
    assert_eq!(
        parts[..2],
        [(6 << 30, 4 << 30, 128 << 20), ((6 << 30) + (128 << 20), (4 << 30) + (128 << 20), 128 << 20)]
    );
    let (boot, size) = (ByteCount(256 << 30), ByteCount(1 << 40));
    let all = layout(size, boot);
    assert_eq!((all.len(), all.iter().map(|(_, _, len)| len).sum::<u64>()), (66, 1 << 40));
}

#[test]
fn untouched_pages_are_not_resident_and_read_as_zero() {
    let memory = Memory::new(ByteCount(16 << 20)).unwrap();
    let all = PageIndex(0)..PageIndex(memory.page_count());
    assert!(memory.resident(all.clone()).unwrap().is_empty());
    memory.write_pages(PageIndex(5), &[7; 2 * BLOCK_BYTES]).unwrap();
    assert_eq!(memory.resident(all.clone()).unwrap(), [PageIndex(5)..PageIndex(7)]);
    memory.fill_pages(PageIndex(9), &[4; 2 * BLOCK_BYTES]).unwrap();
    let mut filled = [0; 2 * BLOCK_BYTES];
    memory.read_pages(PageIndex(9), &mut filled).unwrap();
    assert_eq!(filled, [4; 2 * BLOCK_BYTES]);
    let around = || memory.resident(PageIndex(9)..PageIndex(20)).unwrap();
    // Check only the start of the resident range: the kernel may back a write to the memory file with a whole huge
    // page.
    assert_eq!(around().first().unwrap().start, PageIndex(9));
    let odd: Vec<u8> = (0..3 * BLOCK_BYTES).map(|at| (at % 253) as u8).collect();
    let pieces: Vec<_> = odd.chunks(7).map(bytes::Bytes::copy_from_slice).collect();
    assert!(pieces.len() > IOVECS_MAX);
    memory.fill_pages_vectored(PageIndex(30), &pieces).unwrap();
    let mut filled = vec![0; 3 * BLOCK_BYTES];
    memory.read_pages(PageIndex(30), &mut filled).unwrap();
    assert_eq!(filled, odd);
    assert!(memory.fill_pages_vectored(PageIndex(memory.page_count() - 2), &pieces).is_err());
    memory.zero_pages(PageIndex(30)..PageIndex(33)).unwrap();
    memory.zero_pages(PageIndex(9)..PageIndex(11)).unwrap();
    assert!(memory.resident(PageIndex(9)..PageIndex(11)).unwrap().is_empty());
    memory.read_pages(PageIndex(11), &mut filled[..BLOCK_BYTES]).unwrap();
    assert_eq!(filled[..BLOCK_BYTES], [0; BLOCK_BYTES]);
    memory.zero_pages(PageIndex(5)..PageIndex(6)).unwrap();
    assert_eq!(memory.resident(all).unwrap().first().unwrap().start, PageIndex(6));
    let mut page = [1; BLOCK_BYTES];
    memory.read_pages(PageIndex(5), &mut page).unwrap();
    assert_eq!(page, [0; BLOCK_BYTES]);
}

#[test]
fn memory_that_was_kept_is_taken_over_with_its_content() {
    let memory = Memory::new(ByteCount(1 << 20)).unwrap();
    memory.write_pages(PageIndex(7), &[3; BLOCK_BYTES]).unwrap();
    let file = memory.file().try_clone().unwrap();
    drop(memory);
    let another = file.try_clone().unwrap();
    assert!(matches!(Memory::adopt(another, ByteCount(2 << 20)), Err(MemoryError::BadSize { .. })));
    let memory = Memory::adopt(file, ByteCount(1 << 20)).unwrap();
    let mut page = [0; BLOCK_BYTES];
    memory.read_pages(PageIndex(7), &mut page).unwrap();
    assert_eq!(page, [3; BLOCK_BYTES]);
}

/// Runs only if the host has free huge pages. [`crate::huge_pages`] tests the failure without them.
#[test]
fn memory_in_huge_pages_is_filled_and_emptied_in_small_ones() {
    let size = ByteCount(4 << 20);
    let _reserved = ::tests::huge_pages::HugePages::add(2).unwrap();
    let memory = match Memory::with_pages(size, MemoryPages::Huge) {
        Ok(memory) => memory,
        Err(MemoryError::HugePages { free, .. }) if free.0 < size.0 => {
            skip::skip(skip::Need::Machine("free huge pages"))
        }
        Err(error) => panic!("{error}"),
    };
    assert_eq!((memory.pages(), memory.page_count()), (MemoryPages::Huge, 1024));
    let pieces: Vec<_> = [7_u8; 2 * BLOCK_BYTES].chunks(3000).map(bytes::Bytes::copy_from_slice).collect();
    memory.fill_pages_vectored(PageIndex(511), &pieces).unwrap();
    memory.fill_pages(PageIndex(1023), &[9; BLOCK_BYTES]).unwrap();
    let byte = |page: u64| {
        let mut content = [1; BLOCK_BYTES];
        memory.read_pages(PageIndex(page), &mut content).unwrap();
        assert!(content.iter().all(|byte| *byte == content[0]), "page {page} is torn");
        content[0]
    };
    assert_eq!([510, 511, 512, 513, 1023].map(byte), [0, 7, 7, 0, 9]);
    memory.zero_pages(PageIndex(512)..PageIndex(1024)).unwrap();
    assert_eq!([511, 512, 1023].map(byte), [7, 0, 0]);
    assert_eq!(memory.resident(PageIndex(0)..PageIndex(1024)).unwrap(), [PageIndex(0)..PageIndex(1024)]);
    let missing = [PageIndex(0)..PageIndex(1)];
    let refused = crate::DemandPaging::begin(std::sync::Arc::new(memory), &missing, Box::new(|_| {}));
    assert!(matches!(refused, Err(MemoryError::HugeOnDemand)));
}

#[test]
fn ranges_outside_are_refused() {
    let memory = Memory::new(ByteCount(1 << 20)).unwrap();
    let mut two = [0; 2 * BLOCK_BYTES];
    assert!(memory.read_pages(PageIndex(255), &mut two).is_err());
    assert!(memory.write_pages(PageIndex(u64::MAX), &two).is_err());
    assert!(memory.fill_pages(PageIndex(255), &two).is_err());
    assert!(memory.fill_pages(PageIndex(u64::MAX), &two).is_err());
    assert!(memory.zero_pages(PageIndex(256)..PageIndex(257)).is_err());
    assert!(Memory::new(ByteCount(0)).is_err());
    assert!(Memory::new(ByteCount(4097)).is_err());
}

#[test]
fn the_queries_of_a_pause_do_not_search_for_a_hole() {
    let memory = Memory::new(ByteCount(16 << 20)).unwrap();
    let pages = |start, end| PageIndex(start)..PageIndex(end);
    memory.write_pages(PageIndex(5), &[7; 3 * BLOCK_BYTES]).unwrap();
    let found =
        [pages(0, 5), pages(0, 6), pages(6, 99), pages(8, 99)].map(|it| memory.first_resident(it).unwrap());
    assert_eq!(found, [None, Some(PageIndex(5)), Some(PageIndex(6)), None]);
    assert_eq!(memory.resident(pages(6, 7)).unwrap(), [pages(6, 7)]);
    assert!(memory.known_data.lock().unwrap().is_empty());
}
