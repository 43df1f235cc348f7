use super::*;
use std::io::Write as _;
use std::process::Stdio;

const PATTERN: [u8; BLOCK_BYTES] = [0x5a; BLOCK_BYTES];

/// Returns the stream of a real QEMU that has 2 MiB of memory, with [`PATTERN`] in page 300.
fn stream_of_qemu() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("page"), PATTERN).unwrap();
    let mut command = skip::command("qemu-system-x86_64");
    command.args("-S -M q35 -m 2 -nodefaults -display none -monitor stdio".split(' '));
    command.args(["-device", &format!("loader,file=page,addr={},force-raw=on", 300 * PAGE)]);
    let mut qemu = command.current_dir(&dir).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    // This monitor waits for the end of the migration before it reads the next command, and QEMU waits for `cat`.
    writeln!(qemu.stdin.as_ref().unwrap(), "migrate \"exec:cat > stream\"\nquit").unwrap();
    assert!(qemu.wait().unwrap().success());
    std::fs::read(dir.path().join("stream")).unwrap()
}

type OwnedPage = (usize, u64, Option<Vec<u8>>);

/// Reads a stream that arrives in pieces of `step` bytes. Returns its head, its pages and its device state.
fn read_all(stream: &[u8], step: usize) -> Result<(Head, Vec<OwnedPage>, &[u8]), UnknownRecord> {
    let (mut start, mut ends) = (0, (step..stream.len()).step_by(step).chain([stream.len()]));
    let head = loop {
        let end = ends.next().ok_or(UnknownRecord::Head)?;
        let mut input = &stream[..end];
        if let Some(head) = Head::read(&mut input)? {
            start += end - input.len();
            break head;
        }
    };
    let (mut reader, mut pages) = (RecordReader::new(head.clone()), Vec::new());
    for end in ends.chain([stream.len()]) {
        let mut input = &stream[start..end];
        while let Some(page) = reader.next(&mut input)? {
            pages.push((page.block, page.index, page.content.map(<[u8]>::to_vec)));
        }
        start = end - input.len();
    }
    Ok((head, pages, if reader.has_ended() { &stream[start..] } else { &[] }))
}

#[test]
fn a_real_stream_is_read_in_pieces_of_any_size_and_written_back() {
    let stream = stream_of_qemu();
    let (head, pages, devices) = read_all(&stream, stream.len()).unwrap();
    assert_eq!(head.blocks[0], Block { name: b"pc.ram".into(), pages: 512 });
    assert_eq!(pages.len() as u64, head.blocks.iter().map(|block| block.pages).sum::<u64>());
    assert_eq!((&pages[299], &pages[300]), (&(0, 299, None), &(0, 300, Some(PATTERN.into()))));
    assert!(devices.windows(6).any(|name| name == b"\x05timer"));
    for step in [1, 7, 4105] {
        assert!(read_all(&stream, step).unwrap() == (head.clone(), pages.clone(), devices), "{step}");
    }

    let mut rest = &stream[..];
    Head::read(&mut rest).unwrap();
    let mut written = stream[..stream.len() - rest.len()].to_vec();
    for (section, part) in [(Section::Part, &pages[..400]), (Section::End, &pages[400..])] {
        head.begin_section(&mut written, section);
        for (block, index, content) in part {
            head.write_page(&mut written, Page { block: *block, index: *index, content: content.as_deref() });
        }
        head.end_section(&mut written);
    }
    written.extend(devices);
    assert!(read_all(&written, 999).unwrap() == (head, pages, devices));
}

#[test]
fn an_unknown_or_misplaced_record_is_an_error() {
    let head = Head { section: 2, blocks: vec![Block { name: b"a".into(), pages: 4 }] };
    let read = |header: u64, rest: &[u8]| {
        let mut bytes = Vec::new();
        head.begin_section(&mut bytes, Section::Part);
        bytes.put_u64(header);
        bytes.extend(rest);
        RecordReader::new(head.clone()).next(&mut &bytes[..]).map(|page| page.map(|it| it.index))
    };
    assert_eq!(read((3 * PAGE) | ZERO, b"\x01a\0"), Ok(Some(3)));
    let cases: [(u64, &[u8]); 5] = [
        ((4 * PAGE) | ZERO, b"\x01a\0"),
        (ZERO, b"\x01b\0"),
        (ZERO, b"\x01a\x07"),
        (ZERO | SAME_BLOCK, b"\0"),
        (0x40, b"\x01a\0"),
    ];
    for (header, rest) in cases {
        assert_eq!(read(header, rest), Err(UnknownRecord::Record(header)));
    }
    assert_eq!(read(END, b"\x7e\0\0\0\x03"), Err(UnknownRecord::Section(FOOTER)));
    assert_eq!(Head::read(&mut &vec![0; HEAD_BYTES_MAX][..]), Err(UnknownRecord::Head));
}

#[test]
fn no_damaged_byte_causes_a_panic() {
    let mut stream = stream_of_qemu();
    let errors = (0..600).filter(|at| {
        stream[*at] ^= 0xff;
        let is_error = read_all(&stream, stream.len()).is_err();
        stream[*at] ^= 0xff;
        is_error
    });
    assert!(errors.count() > 300);
}
