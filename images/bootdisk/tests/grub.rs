//! Differential test of the menu interpreter against GRUB itself, which `grub-emu` runs as a process on a host
//! directory. Menus are generated from seeds; `GRUB_SEED=17` runs and prints a single menu.
//!
//! Script functions replace `linux` and `initrd`, and print their arguments word by word.

mod memory;

use bootdisk::FileSystem;
use memory::Memory;
use std::fmt::Write as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

/// Number of GRUB menus generated in a regular test run (10 s on two cores), and in the long run.
const SOME: u64 = 120;
const ALL: u64 = 1000;

/// Number of concurrent `grub-emu` processes, which mostly sleep.
const THREADS: usize = 8;

const MODULES: &str = "/usr/lib/grub/x86_64-emu";
const FOLDER: &str = "/boot/grub";

/// Script that GRUB runs before the generated menu.
const DRIVER: &str = r#"set timeout=0
function linux { shown=1; for w in "$@"; do echo "{L$w}"; done; }
function initrd { for w in "$@"; do echo "{I$w}"; done; }
function finish { if [ "$shown" ]; then exit; fi; }
"#;

/// Seeded source of random choices for generating one GRUB test menu.
struct Draw(blake3::OutputReader);

impl Draw {
    fn new(seed: u64) -> Self {
        Self(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof())
    }

    fn below(&mut self, end: usize) -> usize {
        let mut word = [0; 4];
        self.0.fill(&mut word);
        u32::from_le_bytes(word) as usize % end
    }

    fn one<'a>(&mut self, of: &[&'a str]) -> &'a str {
        of[self.below(of.len())]
    }

    fn variable(&mut self) -> &'static str {
        self.one(&["a", "b", "c", "d", "long_name"])
    }

    fn plain(&mut self) -> &'static str {
        self.one(&["x", "yy", "7", "0", "12", "k=v", "ro", "a-b", "/x/y", "1.5"])
    }

    fn word(&mut self) -> String {
        let (variable, plain, other) = (self.variable(), self.plain(), self.plain());
        match self.below(12) {
            0..=2 => plain.to_owned(),
            3 => format!("'{plain} {other}'"),
            4 => format!("\"${variable} {plain}\""),
            5 => format!("${variable}"),
            6 => format!("${{{variable}}}{plain}"),
            7 => format!("\"${{{variable}}}\""),
            8 => format!("{plain}\\ {other}"),
            9 => format!("'${variable}'"),
            10 => format!("\"{plain}\"'{other}'"),
            _ => format!("{plain}\"\\${variable}\"#{other}"),
        }
    }

    fn term(&mut self) -> String {
        let (variable, word, plain) = (self.variable(), self.word(), self.plain());
        let term = match self.below(12) {
            0..=2 => format!("\"${variable}\" = {plain}"),
            3 => format!("x${variable} != x{plain}"),
            4 => format!("-n \"${variable}\""),
            5 => format!("-z \"${variable}\""),
            6 => format!("\"${variable}\""),
            7 => format!(
                "-{} $prefix/{}",
                self.one(&["f", "e", "d", "s"]),
                self.one(&["extra.cfg", "none", ""])
            ),
            8 => format!(
                "{} -{} {}",
                self.below(9),
                self.one(&["eq", "ne", "lt", "le", "gt", "ge"]),
                self.below(9)
            ),
            9 => format!("${variable} = {plain}"),
            10 => format!("{word} == {word}"),
            _ => format!("( \"${variable}\" = {plain} -o -n \"{plain}\" )"),
        };
        if self.below(5) == 0 { format!("! {term}") } else { term }
    }

    fn test(&mut self) -> String {
        let mut terms = self.term();
        while self.below(3) == 0 {
            let (operator, term) = (self.one(&["-a", "-o"]), self.term());
            write!(terms, " {operator} {term}").unwrap();
        }
        if self.below(6) == 0 { format!("test {terms}") } else { format!("[ {terms} ]") }
    }
}

/// Commands that exit loops, functions and entries, or change positional parameters, including invalid uses.
const JUMPS: [&str; 18] = [
    "return",
    "return",
    "return 0",
    "return 1",
    "return 30",
    "return x",
    "return 1 2",
    "shift",
    "shift 2",
    "shift 9",
    "shift 1x",
    "setparams p \"q r\"",
    "break",
    "break 2",
    "break 0",
    "continue",
    "continue 9",
    "continue x",
];

/// Scripts with syntax errors. GRUB discards the lines up to the error and resumes parsing after it; functions defined
/// before the error remain.
const BROKEN: [&str; 11] = [
    "f8 x; function f8 { a=$1; }",
    "function f9 { b=kept; }; }\nf9",
    "if [[ a = a ]]; then\n\ta=kept\nfi",
    "a=1 | b",
    "fi; c=2",
    "}",
    "if true; then; a=lost; fi",
    "if true; then\n\ta=lost\n\tb=lost & x\n\tc=kept\nfi; d=lost",
    "for a in x y; do\n\tb=$a; done; }\nd=kept",
    "function f9 { a=lost }\nf9",
    "set a=${b.c}; d=lost",
];

/// Formats and writes a line of GRUB script. The arguments are evaluated first, because they may borrow the writer too.
macro_rules! line {
    ($writer:expr, $($text:tt)*) => {{
        let line = format!($($text)*);
        $writer.line(&line);
    }};
}

/// Generator of random GRUB scripts.
struct Writer {
    draw: Draw,
    text: String,
    depth: usize,
    /// Number of functions that the generated script may call at the current position, namely those defined before the
    /// current function.
    functions: usize,
    loops: usize,
}

impl Writer {
    fn line(&mut self, line: &str) {
        let indent = "\t".repeat(self.depth);
        let end = if self.draw.below(8) == 0 { "  # a comment; with { signs }" } else { "" };
        writeln!(self.text, "{indent}{line}{end}").unwrap();
    }

    fn condition(&mut self) -> String {
        let condition = match self.draw.below(10) {
            0 => self.draw.one(&["true", "false"]).to_owned(),
            1 if self.functions > 0 => self.call(),
            2 => format!("{}; {}", self.draw.test(), self.draw.test()),
            _ => self.draw.test(),
        };
        if self.draw.below(6) == 0 { format!("! {condition}") } else { condition }
    }

    fn call(&mut self) -> String {
        format!("f{} {} {}", self.draw.below(self.functions), self.draw.word(), self.draw.word())
    }

    fn block(&mut self) {
        self.depth += 1;
        for _ in 0..=self.draw.below(3) {
            self.statement();
        }
        self.depth -= 1;
    }

    fn statement(&mut self) {
        let (variable, word) = (self.draw.variable(), self.draw.word());
        let kind = self.draw.below(if self.depth < 4 { 20 } else { 10 });
        match kind {
            0..=3 => line!(self, "set {variable}={word}"),
            4 => line!(self, "{variable}={word}; long_name={word}"),
            5 => line!(self, "unset {variable}"),
            6 if self.functions > 0 => {
                let call = self.call();
                self.line(&call);
            }
            7 => {
                let test = self.draw.test();
                line!(self, "{test}; {variable}=$?");
            }
            8 => line!(
                self,
                "regexp --set=1:{variable} '^([a-z]+)' \"{}\"; export {variable}",
                self.draw.plain()
            ),
            9 => self.special(variable, &word),
            10..=14 => self.conditional(),
            15 | 16 => {
                let words = format!("{word} {}", self.draw.word());
                let layout = self.draw.one(&["; do", "\ndo"]);
                line!(self, "for {variable} in {words}{layout}");
                self.body_of_loop();
            }
            17 | 18 => {
                let counter = format!("n{}", self.loops);
                self.loops += 1;
                let (kind, sign) = if self.draw.below(2) == 0 { ("while", "!=") } else { ("until", "=") };
                line!(self, "{counter}=; {kind} [ x${counter} {sign} xxxx ]; do {counter}=\"x${counter}\"");
                self.body_of_loop();
            }
            _ => line!(self, "source $prefix/{}", self.draw.one(&["extra.cfg", "extra.cfg", "extra2.cfg"])),
        }
    }

    fn special(&mut self, variable: &str, word: &str) {
        let jump = self.draw.one(&JUMPS);
        match self.draw.below(6) {
            0 => self.line(jump),
            1 => line!(self, "{jump}; {variable}=$?"),
            2 => line!(self, "eval '{jump}; {variable}=$1\n{variable}=\"$# $?\"; long_name=$2'"),
            3 => line!(self, "{variable}=\"$1 $#\"; set long_name=$2"),
            4 => line!(self, "eval \"set {variable}={}\"", self.draw.plain()),
            _ => line!(self, "set {variable}=1 \\\n  ignored={word}"),
        }
    }

    fn conditional(&mut self) {
        let condition = self.condition();
        line!(self, "if {condition}; then");
        self.block();
        while self.draw.below(4) == 0 {
            let condition = self.condition();
            line!(self, "elif {condition}\nthen");
            self.block();
        }
        if self.draw.below(2) == 0 {
            self.line("else");
            self.block();
        }
        self.line("fi");
    }

    fn body_of_loop(&mut self) {
        self.block();
        if self.draw.below(3) == 0 {
            let condition = self.condition();
            let way = self.draw.one(&["break", "continue", "break 1"]);
            line!(self, "if {condition}; then {way}; fi");
            self.block();
        }
        self.line("done");
    }

    fn function(&mut self) {
        let open = self.draw.one(&[" {", "\n{"]);
        line!(self, "function f{}{open}", self.functions);
        self.block();
        self.line("}");
        self.functions += 1;
    }

    /// Writes a menu entry. `name` appears in both the entry's title and its kernel path.
    fn entry(&mut self, name: &str) {
        let title = match self.draw.below(4) {
            0 => format!("t{name}"),
            1 => format!("'Title {name}'"),
            2 => format!("\"Title {name}\" more"),
            _ => format!("--class os \"t{name}\""),
        };
        let id =
            if self.draw.below(2) == 0 { format!("--id i{name}") } else { format!("$id_option i{name}") };
        line!(self, "menuentry {title} --class x {id} {{");
        self.block();
        self.line("ended");
        let words = [self.draw.word(), self.draw.word(), self.draw.word()].join(" ");
        line!(self, "\tlinux /k{name} {words} \"$a\" $b \"$c $d\" \"$chosen\" \"$1\" $2 $long_name");
        if self.draw.below(2) == 0 {
            line!(self, "\tinitrd /i0 /i{name}");
        }
        self.line("\tfinish");
        self.line("}");
    }

    fn menu(&mut self, outer: &str) {
        for index in 0..=self.draw.below(4) {
            let name = format!("{outer}{index}");
            if self.depth < 2 && self.draw.below(4) == 0 {
                line!(self, "submenu 'Sub {name}' --id i{name} {{");
                self.depth += 1;
                if self.draw.below(2) == 0 {
                    self.statement();
                }
                self.menu(&name);
                self.depth -= 1;
                self.line("}");
            } else {
                self.entry(&name);
            }
        }
    }

    fn default(&mut self) -> String {
        let (first, second) = (self.draw.below(4), self.draw.below(4));
        match self.draw.below(9) {
            0 | 1 => first.to_string(),
            2 | 3 => format!("{first}>{second}"),
            4 => format!("i{first}"),
            5 => format!("i{first}>i{first}{second}"),
            6 => format!("Title {first}"),
            7 => format!("Sub {first}>{second}>0"),
            _ => "nothing".to_owned(),
        }
    }
}

/// The configuration files of one generated GRUB menu.
struct Files {
    menu: String,
    extra: String,
}

fn generate(seed: u64) -> Files {
    let mut writer = Writer { draw: Draw::new(seed), text: String::new(), depth: 0, functions: 0, loops: 0 };
    for _ in 0..2 {
        line!(writer, "set {}={}", writer.draw.variable(), writer.draw.word());
        if writer.draw.below(4) == 0 {
            let jump = writer.draw.one(&JUMPS);
            writer.line(jump);
        }
    }
    let extra = std::mem::take(&mut writer.text);
    writer.line("id_option=--id; export id_option");
    // Define a no-op function that clears GRUB's pending `return`. Unless it is called first, that `return` would cut
    // short the functions with which the test replaces GRUB's commands.
    writer.line("function ended { true; }");
    for _ in 0..writer.draw.below(3) {
        writer.function();
    }
    for _ in 0..=writer.draw.below(6) {
        writer.statement();
        if writer.draw.below(10) == 0 {
            line!(writer, "{}", writer.draw.one(&BROKEN));
        }
    }
    let default = writer.default();
    line!(writer, "set default=\"{default}\"");
    writer.menu("");
    Files { menu: writer.text, extra }
}

/// Runs the menu in `grub-emu`, and returns the kernel path, arguments and initrds, one per line.
fn by_grub(files: &Files) -> String {
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(MODULES, folder.path().join("x86_64-emu")).unwrap();
    for (name, text) in [("grub.cfg", &format!("{DRIVER}{}", files.menu)), ("extra.cfg", &files.extra)] {
        // Since 2.12, `grub-emu` has commands of these names, which take precedence over functions.
        let text = text.replace("linux", "show_linux").replace("initrd", "show_initrd");
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let mut command = Command::new("timeout");
    command.args(["20", "grub-emu", "-d"]).arg(folder.path()).stdin(Stdio::null());
    let output = command.output().expect("timeout is part of every Debian (coreutils)");
    let text = String::from_utf8_lossy(&output.stdout);
    let mut shown: Vec<String> = Vec::new();
    for part in text.split(['{', '}']).skip(1).step_by(2) {
        shown.push(part.split_whitespace().collect::<Vec<_>>().join(" "));
    }
    shown.join("\n")
}

/// Runs the menu in this crate's interpreter, with the same output format as `by_grub`.
fn by_us(files: &Files) -> String {
    let mut system = Memory { number: 1, ..Memory::default() };
    for (name, text) in [("grub.cfg", &files.menu), ("extra.cfg", &files.extra)] {
        system.files.insert(format!("{FOLDER}/{name}"), text.clone().into_bytes());
    }
    for line in files.menu.lines() {
        let words = line.split_whitespace().filter(|word| word.starts_with("/k") || word.starts_with("/i"));
        system.files.extend(words.map(|path| (path.to_owned(), b"file".to_vec())));
    }
    system.files.insert("/etc/hostname".to_owned(), Vec::new());
    let systems: [&dyn FileSystem; 1] = [&system];
    let choice = match bootdisk::choose(&systems, "root=unused") {
        Ok(Some(choice)) => choice,
        other => return format!("{other:?}"),
    };
    let mut shown = vec![format!("L{}", choice.kernel.path)];
    shown.extend(words(&choice.arguments).iter().map(|word| format!("L{word}")));
    shown.extend(choice.initrds.iter().map(|initrd| format!("I{}", initrd.path)));
    shown.join("\n")
}

/// Splits a command line at every unquoted space, so that empty arguments are preserved.
fn words(line: &str) -> Vec<String> {
    let mut is_quoted = false;
    let parts = line.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ' ' && !is_quoted
    });
    parts.map(|word| word.replace('"', "").split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

/// Removes spaces before a comparison, because GRUB wraps long output lines.
fn without_blanks(text: &str) -> String {
    text.replace(' ', "")
}

fn compare(seeds: std::ops::Range<u64>) {
    skip::require_tools("grub-emu");
    let seeds = match std::env::var("GRUB_SEED").map(|seed| seed.parse().unwrap()) {
        Ok(seed) => seed..seed + 1,
        Err(_) => seeds,
    };
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let mut wrong = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return wrong;
            }
            let files = generate(seed);
            let (theirs, ours) = (by_grub(&files), by_us(&files));
            if without_blanks(&theirs) != without_blanks(&ours) {
                wrong.push((files, format!("GRUB_SEED={seed}: GRUB boots\n{theirs}\nand we boot\n{ours}\n")));
            }
        }
    };
    let mut wrong = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
    });
    wrong.sort_by_key(|(files, _)| files.menu.len());
    let shown: Vec<_> = wrong
        .iter()
        .take(12)
        .map(|(files, what)| format!("{what}of this menu:\n{}\nand extra.cfg:\n{}", files.menu, files.extra))
        .collect();
    assert!(
        wrong.is_empty(),
        "{} of {} differ:\n{}",
        wrong.len(),
        seeds.end - seeds.start,
        shown.join("\n\n")
    );
}

/// Cases that the generator doesn't produce: wildcards, invalid names, misplaced `break`, empty entries, unknown
/// options, missing option values and CRLF line endings.
const RARE: &str = r#"for file in $prefix/ext*.cfg $prefix/?xtra.cfg "$prefix/ext*" $prefix/none* (*)/none; do
	regexp --set=1:name '([^/]*)$' "$file"
	names="$names $name"
done
function f-9 {
	a=kept
}
for b-c in x; do
	b=kept
done
function stop {
	break
	c="$c$1"
}
if true; then
	function stop { c=lost; }
fi
for i in 1 2; do
	stop $i
	while break; do c=lost; done
	source $prefix/extra.cfg
	c=lost
done
while true; do false; break; done; c="$c$?"
default=2
menuentry 'Passed over' {
	# nothing
}
menuentry 'Passed over' --id { linux /k1; finish; }
menuentry 'Passed over' --usage { linux /k2; finish; }
menuentry 'Kept' -x --bogus { linux /k3; finish; }
menuentry 'Text' --source 'linux /k4; finish'
menuentry 'Rare' {
	linux /k0 $names $a \
		$b $c
	finish
}
"#;

#[test]
fn rare_commands_do_what_they_do_in_grub() {
    let extra = "continue; c=lost\nc=lost\n".to_owned();
    let files = Files { menu: RARE.replace('\n', "\r\n"), extra };
    skip::require_tools("grub-emu");
    let theirs = by_grub(&files);
    assert_eq!(theirs, "L/k0\nLextra.cfg\nLextra.cfg\nLext*\nLnone*\nLnone\nLkept\nLkept\nL120");
    assert_eq!(by_us(&files), theirs);
}

#[test]
fn generated_menus_boot_what_grub_boots() {
    compare(0..SOME);
}

#[test]
#[ignore = "takes a minute: `cargo xtask test --long`"]
fn a_thousand_generated_menus_boot_what_grub_boots() {
    compare(0..ALL);
}
