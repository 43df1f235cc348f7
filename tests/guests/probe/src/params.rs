//! Parser for the probe guest's kernel command line. Unknown parameters are ignored.

/// Workload parameters of the probe guest.
pub struct Params {
    /// Size in bytes of the working set: the memory that the guest keeps walking through.
    pub working_set: u64,
    /// Whether each page write changes only one word, instead of storing two verification stamps.
    pub light: bool,
    /// Whether to write the same word to every page.
    pub alike: bool,
    /// Whether to fill whole pages with pseudo-random data.
    pub noise: bool,
    /// Whether to write each page once and only read it afterwards.
    pub sweep: bool,
    /// Whether to visit pages in scattered instead of sequential order.
    pub scattered: bool,
    /// Whether the guest uses the memory of its initrd as the working set, so that the test controls the page contents.
    pub in_initrd: bool,
    /// Bytes of the working set to walk per second; 0 means unlimited.
    pub rate: u64,
    /// Whether to busy-wait instead of halting the vCPU.
    pub busy: bool,
    /// Percentage of each wait for which a guest that is not `busy` spins.
    pub spin_percent: u64,
    /// Whether the probe guest runs its disk workload.
    pub disk: bool,
    /// Whether to run the network workload.
    pub net: bool,
    /// Whether to increment a counter in the TPM.
    pub tpm: bool,
    /// IPv4 address of the peer to send datagrams to; all zeros means no peer.
    pub peer: [u8; 4],
    /// Number of main loop iterations before the guest powers off; 0 means never.
    pub turns: u64,
    /// Whether the guest crashes instead of powering off once its main loop has run `turns` iterations.
    pub crash: bool,
    /// Disk-only load mode: 1 for random reads, 2 for random writes, 0 for off.
    pub load: u64,
    /// Guest agent emulation: 0 is off, 1 works, 2 hangs when freezing file systems, 3 sends malformed replies.
    pub agent: u64,
}

impl Params {
    /// Parses the `key=value` words of the command line, which spaces or commas separate.
    pub fn parse(cmdline: &[u8]) -> Self {
        let mut params = Self {
            working_set: 16 << 20,
            light: false,
            alike: false,
            noise: false,
            sweep: false,
            scattered: false,
            in_initrd: false,
            rate: 0,
            busy: false,
            spin_percent: 0,
            disk: false,
            net: false,
            tpm: false,
            peer: [0; 4],
            turns: 0,
            crash: false,
            load: 0,
            agent: 0,
        };
        for word in cmdline.split(|&byte| byte == b' ' || byte == b',') {
            let Some(at) = word.iter().position(|&byte| byte == b'=') else { continue };
            let (key, value) = word.split_at(at);
            if key == b"peer" {
                params.peer = address(&value[1..]).unwrap_or_default();
                continue;
            }
            let Some(value) = size(&value[1..]) else { continue };
            match key {
                b"wss" => params.working_set = value,
                b"light" => params.light = value != 0,
                b"alike" => params.alike = value != 0,
                b"noise" => params.noise = value != 0,
                b"sweep" => params.sweep = value != 0,
                b"scatter" => params.scattered = value != 0,
                b"initrd" => params.in_initrd = value != 0,
                b"rate" => params.rate = value,
                b"busy" => params.busy = value != 0,
                b"spin" => params.spin_percent = value.min(90),
                b"disk" => params.disk = value != 0,
                b"net" => params.net = value != 0,
                b"tpm" => params.tpm = value != 0,
                b"turns" => params.turns = value,
                b"crash" => params.crash = value != 0,
                b"load" => params.load = value,
                b"agent" => params.agent = value,
                _ => {}
            }
        }
        params
    }
}

/// Parses a dotted-decimal IPv4 address.
fn address(text: &[u8]) -> Option<[u8; 4]> {
    let mut address = [0; 4];
    let mut parts = text.split(|&byte| byte == b'.');
    for byte in &mut address {
        *byte = u8::try_from(size(parts.next()?)?).ok()?;
    }
    Some(address)
}

/// Parses a decimal number with an optional K, M or G suffix.
fn size(text: &[u8]) -> Option<u64> {
    let (&last, rest) = text.split_last()?;
    let (digits, scale) = match last {
        b'K' => (rest, 10),
        b'M' => (rest, 20),
        b'G' => (rest, 30),
        _ => (text, 0),
    };
    let mut number = 0_u64;
    for digit in digits {
        let digit = digit.checked_sub(b'0').filter(|digit| *digit <= 9)?;
        number = number.checked_mul(10)?.checked_add(u64::from(digit))?;
    }
    (!digits.is_empty()).then_some(number << scale)
}
