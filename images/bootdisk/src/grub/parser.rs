//! Parser for GRUB scripts. Like GRUB, it parses one complete command line at a time, and resumes at the next line
//! after a syntax error.

use super::lexer::{Lexer, Token};
use super::syntax::{Block, Lines, Statement, Word, is_name};

/// Maximum nesting depth of `if`, loops, functions and menus. Generated menus nest five deep.
const DEPTH_MAX: u32 = 32;

/// A syntax error in the current line or in a compound command that it starts.
#[derive(Debug)]
pub struct SyntaxError;

type Parsed<T> = Result<T, SyntaxError>;

/// The token that ends the GRUB command list being parsed.
#[derive(Clone, Copy)]
enum Until<'a> {
    Keywords(&'a [&'a str]),
    /// A function's closing brace, which must follow a `;` or newline.
    Brace,
    /// A menu entry's closing brace, which may directly follow the last command.
    BraceAtOnce,
}

pub struct Parser<'a> {
    lexer: Lexer<'a>,
    next: Option<Token>,
    depth: u32,
    is_over: bool,
    /// Names and bodies of the functions parsed so far. A definition takes effect before the other commands on its
    /// line, even if a syntax error follows.
    pub functions: Vec<(String, Block)>,
}

impl<'a> Parser<'a> {
    pub fn new(text: &'a str) -> Self {
        Self { lexer: Lexer::new(text), next: None, depth: 0, is_over: false, functions: Vec::new() }
    }

    /// Parses the next line, including the further lines of a compound command. The list is empty if the line is blank
    /// or only defines functions. Returns `None` at the end of the input; text after the last newline counts as a line.
    pub fn line(&mut self) -> Option<Parsed<Vec<Statement>>> {
        if self.is_over {
            return None;
        }
        if matches!(self.peek(), Token::Newline | Token::End) {
            self.is_over = self.take() == Token::End;
            return Some(Ok(Vec::new()));
        }
        self.depth = 0;
        let line = self.commands_of_line();
        if line.is_err() && self.next != Some(Token::Newline) {
            self.lexer.skip_line();
        }
        if line.is_err() {
            self.next = None;
        }
        Some(line)
    }

    fn commands_of_line(&mut self) -> Parsed<Vec<Statement>> {
        let mut commands = Vec::new();
        self.outer_statement(&mut commands)?;
        loop {
            match self.take() {
                end @ (Token::Newline | Token::End) => {
                    self.is_over = end == Token::End;
                    return Ok(commands);
                }
                Token::Semicolon if matches!(self.peek(), Token::Newline | Token::End) => {}
                Token::Semicolon => self.outer_statement(&mut commands)?,
                other => return Err(self.unexpected(other)),
            }
        }
    }

    /// Pushes an unexpected token back, so that error recovery knows the line, and returns a syntax error.
    fn unexpected(&mut self, token: Token) -> SyntaxError {
        self.next = Some(token);
        SyntaxError
    }

    fn peek(&mut self) -> &Token {
        let lexer = &mut self.lexer;
        self.next.get_or_insert_with(|| lexer.next())
    }

    fn take(&mut self) -> Token {
        let lexer = &mut self.lexer;
        self.next.take().unwrap_or_else(|| lexer.next())
    }

    fn keyword(&mut self) -> Option<&str> {
        match self.peek() {
            Token::Word(word) => word.keyword(),
            _ => None,
        }
    }

    fn expect(&mut self, keyword: &str) -> Parsed<()> {
        if self.keyword() != Some(keyword) {
            return Err(SyntaxError);
        }
        self.take();
        Ok(())
    }

    /// Parses a top-level statement. Functions can be defined only at the top level.
    fn outer_statement(&mut self, commands: &mut Vec<Statement>) -> Parsed<()> {
        if self.keyword() == Some("function") {
            return self.function();
        }
        commands.push(self.statement()?);
        Ok(())
    }

    fn statement(&mut self) -> Parsed<Statement> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(SyntaxError);
        }
        let keyword = self.keyword().map(str::to_owned);
        let statement = match keyword.as_deref() {
            Some("if") => self.conditional(),
            Some(kind @ ("while" | "until")) => {
                self.take();
                let condition = self.block(Until::Keywords(&["do"]))?;
                Ok(Statement::While { is_until: kind == "until", condition, body: self.loop_body()? })
            }
            Some("for") => self.for_loop(),
            Some(
                "then" | "elif" | "else" | "fi" | "do" | "done" | "case" | "esac" | "select" | "in"
                | "function",
            ) => Err(SyntaxError),
            _ => self.command(),
        };
        self.depth -= 1;
        statement
    }

    fn command(&mut self) -> Parsed<Statement> {
        let is_negated = self.keyword() == Some("!");
        if is_negated {
            self.take();
        }
        let mut words = Vec::new();
        while let Token::Word(_) = self.peek() {
            words.extend(self.word());
        }
        if words.is_empty() && !is_negated {
            return Err(SyntaxError);
        }
        let body = match self.peek() {
            Token::Open => {
                self.take();
                let lines = self.lines(Until::BraceAtOnce)?;
                Some(lines.into_iter().map(Block::from).collect::<Lines>())
            }
            _ => None,
        };
        Ok(Statement::Command { is_negated, words, body })
    }

    fn word(&mut self) -> Option<Word> {
        match self.take() {
            Token::Word(word) => Some(word),
            other => {
                self.next = Some(other);
                None
            }
        }
    }

    fn conditional(&mut self) -> Parsed<Statement> {
        let mut branches = Vec::new();
        loop {
            // Consume the `if` or `elif` keyword.
            self.take();
            let condition = self.block(Until::Keywords(&["then"]))?;
            self.expect("then")?;
            branches.push((condition, self.block(Until::Keywords(&["elif", "else", "fi"]))?));
            match self.keyword() {
                Some("elif") => {}
                Some("else") => {
                    self.take();
                    let otherwise = Some(self.block(Until::Keywords(&["fi"]))?);
                    self.expect("fi")?;
                    return Ok(Statement::If { branches, otherwise });
                }
                _ => {
                    self.expect("fi")?;
                    return Ok(Statement::If { branches, otherwise: None });
                }
            }
        }
    }

    fn loop_body(&mut self) -> Parsed<Block> {
        self.expect("do")?;
        let body = self.block(Until::Keywords(&["done"]))?;
        self.expect("done")?;
        Ok(body)
    }

    fn for_loop(&mut self) -> Parsed<Statement> {
        self.take();
        let variable = self.name()?;
        self.expect("in")?;
        let mut words = Vec::new();
        while let Token::Word(_) = self.peek() {
            words.extend(self.word());
        }
        match self.take() {
            Token::Semicolon | Token::Newline => self.skip_newlines(),
            other => return Err(self.unexpected(other)),
        }
        Ok(Statement::For { variable, words, body: self.loop_body()? })
    }

    fn function(&mut self) -> Parsed<()> {
        self.take();
        let name = self.name()?;
        self.skip_newlines();
        match self.take() {
            Token::Open => {}
            other => return Err(self.unexpected(other)),
        }
        let body = self.block(Until::Brace)?;
        self.functions.push((name, body));
        Ok(())
    }

    /// Parses the name of a function or loop variable.
    fn name(&mut self) -> Parsed<String> {
        let name = self.keyword().filter(|name| is_name(name)).ok_or(SyntaxError)?.to_owned();
        self.take();
        Ok(name)
    }

    fn skip_newlines(&mut self) {
        while *self.peek() == Token::Newline {
            self.take();
        }
    }

    /// Parses commands up to the terminator `until`. Consumes the terminator if it is a closing brace, but not if it is
    /// a keyword.
    fn block(&mut self, until: Until) -> Parsed<Block> {
        Ok(self.lines(until)?.into_iter().flatten().collect())
    }

    /// Parses GRUB commands up to the terminator like `block`, but groups them by line.
    fn lines(&mut self, until: Until) -> Parsed<Vec<Vec<Statement>>> {
        self.skip_newlines();
        let mut lines: Vec<Vec<Statement>> = Vec::new();
        let mut is_open = false;
        let mut begins_line = true;
        loop {
            if self.ends(until, is_open) {
                if lines.is_empty() {
                    return Err(SyntaxError);
                }
                if !matches!(until, Until::Keywords(_)) {
                    self.take();
                }
                return Ok(lines);
            }
            if is_open {
                return Err(SyntaxError);
            }
            let command = self.statement()?;
            match lines.last_mut() {
                Some(line) if !begins_line => line.push(command),
                _ => lines.push(vec![command]),
            }
            match self.peek() {
                Token::Semicolon | Token::Newline => {
                    begins_line = self.take() == Token::Newline || *self.peek() == Token::Newline;
                    self.skip_newlines();
                }
                _ => is_open = true,
            }
        }
    }

    /// Returns whether the next token ends the list of commands being parsed. `is_open` means that the last command has
    /// no terminating `;` or newline yet.
    fn ends(&mut self, until: Until, is_open: bool) -> bool {
        match until {
            Until::Keywords(keywords) => {
                !is_open && self.keyword().is_some_and(|keyword| keywords.contains(&keyword))
            }
            Until::Brace => !is_open && *self.peek() == Token::Close,
            Until::BraceAtOnce => *self.peek() == Token::Close,
        }
    }
}
