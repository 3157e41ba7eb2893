//! The `txn` command, which reads a transaction from stdin.

use std::io::BufRead;
use std::os::unix::ffi::OsStrExt;

use metastore_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;

use super::key_value::{DEL_FLAGS, GET_FLAGS, PUT_FLAGS, del_request, get_request, put_request};
use super::{Command, Context, command};
use crate::failure::{ExitCode, Failure};
use crate::flags::{Arguments, FlagSpec, boolean_flag};
use crate::quote::{split_arguments, split_once, split_word, trim_space, unquote};
use crate::terminal::print_line;

pub(super) const COMMANDS: &[Command] = &[command(
    &["txn"],
    "[options]",
    "Run a transaction. Reads comparisons, success requests and failure requests from stdin",
    &[boolean_flag("interactive", "Prompt for each part").short('i')],
    |context| Box::pin(txn(context)),
)];

async fn txn(context: Context) -> Result<(), Failure> {
    if context.argument_count() != 0 {
        return Err(Failure::bad_args(
            "txn takes no arguments: it reads standard input",
        ));
    }
    let interactive = context.arguments.boolean("interactive");
    let client = context.waiting_client().await?;
    let request = tokio::task::spawn_blocking(move || read_txn(interactive))
        .await
        .map_err(Failure::error)??;
    let response = client.kv().txn(request).await?.into_inner();
    context.printer.txn(&response)
}

fn read_txn(interactive: bool) -> Result<pb::TxnRequest, Failure> {
    let mut input = std::io::stdin().lock();
    let mut section = |title: &str| {
        if interactive {
            print_line(title);
        }
        read_section(&mut input)
    };
    let compares = section("compares:")?;
    let compare = compares
        .iter()
        .map(|line| parse_compare(line))
        .collect::<Result<_, _>>()?;
    let operations = |lines: Vec<Vec<u8>>| {
        lines
            .iter()
            .map(|line| parse_operation(line))
            .collect::<Result<Vec<_>, _>>()
    };
    let success = operations(section("success requests (get, put, del):")?)?;
    let failure = operations(section("failure requests (get, put, del):")?)?;
    Ok(pb::TxnRequest {
        compare,
        success,
        failure,
    })
}

/// Reads lines up to an empty one.
fn read_section(input: &mut impl BufRead) -> Result<Vec<Vec<u8>>, Failure> {
    let mut lines = Vec::new();
    loop {
        let mut line = Vec::new();
        input
            .read_until(b'\n', &mut line)
            .map_err(|error| invalid(error.to_string()))?;
        if !line.ends_with(b"\n") {
            return Err(invalid("EOF"));
        }
        match trim_space(&line) {
            b"" => return Ok(lines),
            line => lines.push(line.to_owned()),
        }
    }
}

fn invalid(message: impl ToString) -> Failure {
    Failure::new(ExitCode::InvalidInput, message)
}

fn parse_operation(line: &[u8]) -> Result<pb::RequestOp, Failure> {
    let arguments = split_arguments(line)?;
    let line = String::from_utf8_lossy(line);
    if arguments.len() < 2 {
        return Err(invalid(format!("invalid txn compare request: {line}")));
    }
    let bad_request = |_| invalid(format!("invalid txn request: {line}"));
    let parse = |flags: &'static [FlagSpec]| {
        Arguments::parse(&arguments[1..], &flags.iter().collect::<Vec<_>>()).map_err(bad_request)
    };
    let request = match arguments[0].as_bytes() {
        b"put" => {
            let put = parse(PUT_FLAGS)?;
            // `put_request` would read a missing value from stdin, which `read_txn` has locked.
            if put.positional.len() < 2 && !put.boolean("ignore-value") {
                return Err(Failure::bad_args(format!(
                    "put needs a key and a value: {line}"
                )));
            }
            Request::RequestPut(put_request(&put)?)
        }
        b"get" => Request::RequestRange(get_request(&parse(GET_FLAGS)?)?),
        b"del" => Request::RequestDeleteRange(del_request(&parse(DEL_FLAGS)?)?),
        _ => return Err(invalid(format!("invalid txn request: {line}"))),
    };
    Ok(pb::RequestOp {
        request: Some(request),
    })
}

/// Parses `target("key") operator "value"`.
fn parse_compare(bytes: &[u8]) -> Result<pb::Compare, Failure> {
    let line = String::from_utf8_lossy(bytes);
    let malformed = || invalid(format!("malformed comparison: {line}"));
    let (target, rest) = split_once(bytes, |byte| *byte == b'(').ok_or_else(malformed)?;
    let (key, rest) = unquote(trim_space(rest)).ok_or_else(malformed)?;
    let rest = rest.strip_prefix(b")").ok_or_else(malformed)?;
    let (operator, rest) = split_word(trim_space(rest)).ok_or_else(malformed)?;
    let (value, _) = unquote(trim_space(rest)).ok_or_else(malformed)?;

    let parse_integer = || {
        std::str::from_utf8(&value)
            .ok()
            .and_then(|text| text.parse::<i64>().ok())
            .ok_or_else(|| invalid(format!("invalid txn compare request: {line}")))
    };

    let (target, union) = match target {
        b"ver" | b"version" => (
            CompareTarget::Version,
            TargetUnion::Version(parse_integer()?),
        ),
        b"c" | b"create" => (
            CompareTarget::Create,
            TargetUnion::CreateRevision(parse_integer()?),
        ),
        b"m" | b"mod" => (
            CompareTarget::Mod,
            TargetUnion::ModRevision(parse_integer()?),
        ),
        b"val" | b"value" => (
            CompareTarget::Value,
            TargetUnion::Value(value.clone().into()),
        ),
        b"lease" => (CompareTarget::Lease, TargetUnion::Lease(parse_integer()?)),
        target => {
            return Err(invalid(format!(
                "malformed comparison: {line} (unknown target {})",
                String::from_utf8_lossy(target)
            )));
        }
    };

    let result = match operator {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b">" => CompareResult::Greater,
        b"<" => CompareResult::Less,
        _ => return Err(malformed()),
    };

    Ok(pb::Compare {
        result: result as i32,
        target: target as i32,
        key: key.into(),
        range_end: Default::default(),
        target_union: Some(union),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_needs_a_value() {
        assert!(parse_operation(b"put key").is_err());
        assert!(parse_operation(b"put key value").is_ok());
        assert!(parse_operation(b"put key --ignore-value").is_ok());
    }

    #[test]
    fn spaces_from_a_web_page_are_trimmed() {
        let mut input = "\u{a0}put a\u{a0}b c\u{a0}\r\n\u{3000}\nnext\n".as_bytes();
        let lines = read_section(&mut input).expect("valid");
        assert_eq!(lines, ["put a\u{a0}b c".as_bytes()]);
        let compare = parse_compare("mod(\"a\")\u{a0}>\u{a0}\"0\"".as_bytes()).expect("valid");
        assert_eq!(compare.result, CompareResult::Greater as i32);
    }

    #[test]
    fn comparisons_use_etcdctl_syntax() {
        for line in [&b"mod(\"key\xff\") > \"0\""[..], b"mod(`key\xff`) > `0`"] {
            let compare = parse_compare(line).expect("valid");
            assert_eq!(compare.key, &b"key\xff"[..]);
            assert_eq!(compare.result, CompareResult::Greater as i32);
            assert_eq!(compare.target_union, Some(TargetUnion::ModRevision(0)));
        }
        for line in [
            "mod key > 0",
            "mod(\"k\") > 0",
            "what(\"k\") = \"1\"",
            "m(\"k\") = \"x\"",
        ] {
            assert!(parse_compare(line.as_bytes()).is_err(), "{line}");
        }
    }
}
