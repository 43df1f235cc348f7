//! Maps the process of a service. Each setting is always given, so that removing a key restores the image's value.

use super::{
    keys,
    project::{Mapped, Project},
    variables::Values,
};
use crate::commands::apply::{input::Node, manifest::Manifest};
use proto::limits::pool::CONTAINER_TEXT_BYTES_MAX;
use serde_json::{Value, json};

pub fn map(project: &Project, service: &Node, vm: &mut Manifest) {
    let text = |key| Ok(json!(project.text_of(service, key)));
    let words = |key| service.get(key).map_or(Ok(Value::Null), |node| arguments(project, node));
    let health = service.get("healthcheck").map_or(Ok(Value::Null), |node| health(project, node));
    for (key, setting, value) in [
        ("entrypoint", "process.entrypoint", words("entrypoint")),
        ("command", "process.command", words("command")),
        ("environment", "process.env", environment(project, service)),
        ("user", "process.user", text("user")),
        ("working_dir", "process.workdir", text("working_dir")),
        ("stop_signal", "process.stop_signal", text("stop_signal")),
        ("healthcheck", "process.health", health),
        ("restart", "restart", restart(project, service).map(Value::from)),
    ] {
        project.set(vm, &format!("container.{setting}"), service.or_self(key), value.unwrap_or_default());
    }
    if let Some(node) = service.get("stop_grace_period") {
        project.set(vm, "stop_timeout", node, project.duration_ms(node).ok());
    }
}

fn arguments(project: &Project, node: &Node) -> Mapped<Value> {
    let Some(line) = node.text() else { return node.items().iter().map(|word| project.text(word)).collect() };
    let (words, operator) = split(line).ok_or_else(|| {
        project.refuse(node, "the command has an open quote, or ends in a backslash", "write a list of words")
    })?;
    if let Some(operator) = operator {
        project.warn(
            node,
            format!("the command ends before `{operator}`, as in Compose; use `sh -c` for a shell"),
        );
    }
    Ok(words.into())
}

/// Splits a command into words, up to the first shell operator. Unlike a shell, Compose has no comments, drops every
/// backslash within double quotes, and keeps a command substitution as text.
fn split(line: &str) -> Option<(Vec<String>, Option<char>)> {
    let (mut words, mut word, mut quote, mut operator) = (Vec::new(), None::<String>, None, None);
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None | Some('"'), '\\') => word.get_or_insert_default().push(match characters.next()? {
                'n' => '\n',
                't' => '\t',
                other => other,
            }),
            (Some(end @ ('`' | ')')), _) => {
                word.get_or_insert_default().push(character);
                quote.take_if(|_| end == character);
            }
            (None, '`' | '(') => {
                word.get_or_insert_default().push(character);
                quote = Some(if character == '(' { ')' } else { '`' });
            }
            (Some(open), _) if open == character => quote = None,
            (None, '"' | '\'') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (None, ' ' | '\t' | '\r' | '\n') => words.extend(word.take()),
            (None, ';' | '&' | '|' | '<' | '>') => {
                // The number in `2>` is part of the operator.
                word.take_if(|word| character == '>' && word.parse::<u8>().is_ok());
                operator = Some(character);
                break;
            }
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    quote.is_none().then_some((words, operator))
}

fn environment(project: &Project, service: &Node) -> Mapped<Value> {
    let own = service.get("environment").map_or(Ok(Vec::new()), |node| project.pairs(node))?;
    // The files may refer to these variables, but don't override them.
    let mut values: Values =
        own.iter().filter_map(|&(name, value)| Some((name.to_owned(), value?.to_owned()))).collect();
    for file in service.list("env_file") {
        env_file(project, file, &mut values).ok();
    }
    for (name, value) in own {
        match value.or(project.variables.values.get(name).map(String::as_str)) {
            Some(value) => values.insert(name.to_owned(), value.to_owned()),
            None => values.remove(name),
        };
    }
    if values.iter().map(|(name, value)| (name.len() + value.len()) as u64).sum::<u64>()
        > CONTAINER_TEXT_BYTES_MAX
    {
        let cause = format!("the environment has more than {} KiB", CONTAINER_TEXT_BYTES_MAX >> 10);
        return Err(project.refuse(
            service.or_self("environment"),
            cause,
            "move large values to `secrets` or `configs`",
        ));
    }
    Ok(json!(values))
}

fn env_file(project: &Project, node: &Node, values: &mut Values) -> Mapped {
    keys::ENV_FILE.check(project, node);
    let path = project.path(project.text(node.or_self("path"))?);
    match project.text_of(node, "format") {
        _ if project.flag(node, "required") == Some(false) && !path.exists() => {}
        "" => project.read_variables(node, &path, values)?,
        "raw" => {
            let text = project.read_text(node, &path)?;
            let lines = text.lines().map(str::trim_start).filter(|line| !line.starts_with('#'));
            let inherited = |name| Some((name, project.variables.values.get(name)?.as_str()));
            let pairs = lines.filter_map(|line| line.split_once('=').or_else(|| inherited(line)));
            values.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        other => {
            return Err(project.refuse(
                node,
                format!("`{other}` is not a format"),
                "write raw, or remove it",
            ));
        }
    }
    Ok(())
}

fn health(project: &Project, node: &Node) -> Mapped<Value> {
    keys::HEALTH.check_mapping(project, node);
    let test = node.or_self("test");
    let words = node.list("test").iter().map(|word| project.text(word)).collect::<Mapped<Vec<_>>>()?;
    let command = match words.as_slice() {
        _ if project.flag(node, "disable") == Some(true) => json!([]),
        [line] if test.text().is_some() => json!(["/bin/sh", "-c", line]),
        ["NONE", ..] => json!([]),
        ["CMD", words @ ..] if !words.is_empty() => json!(words),
        ["CMD-SHELL", words @ ..] if !words.is_empty() => json!([&["/bin/sh", "-c"], words].concat()),
        [] => {
            project.warn(node, "`healthcheck` has no effect without `test`; the image's check applies");
            return Ok(Value::Null);
        }
        _ => return Err(project.invalid(test, "`test` must be NONE, or CMD or CMD-SHELL with a command")),
    };
    let mut check = json!({"command": command});
    for key in ["interval", "timeout", "start_period"] {
        if let Some(time) = node.get(key) {
            check[key] = project.duration_ms(time)?.into();
        }
    }
    match project.text_of(node, "retries") {
        "" | "0" => {}
        retries => check["retries"] = retries.into(),
    }
    Ok(check)
}

fn restart(project: &Project, service: &Node) -> Mapped<&'static str> {
    let (node, word) = match service.get("deploy").and_then(|deploy| deploy.get("restart_policy")) {
        Some(policy) => {
            keys::RESTART_POLICY.check_mapping(project, policy);
            (policy, policy.get("condition").map_or(Ok("any"), |it| project.text(it))?)
        }
        None => (service.or_self("restart"), project.text_of(service, "restart")),
    };
    match word {
        "" | "no" | "none" | "false" => Ok("no"),
        "always" | "unless-stopped" | "any" => Ok("always"),
        "on-failure" => Ok("on-failure"),
        _ if word.starts_with("on-failure:") => {
            project.warn(node, "the number of restarts is not limited");
            Ok("on-failure")
        }
        _ => {
            Err(project
                .invalid(node, format!("`{word}` is not one of no, always, on-failure, unless-stopped")))
        }
    }
}
