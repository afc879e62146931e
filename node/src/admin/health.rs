//! `/health`, `/livez`, `/readyz`, with the status codes and bodies of etcd, so that its probes and tools work.

use std::fmt::Write;

use axum::extract::{Path, RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use holdfast_base::rt;
use holdfast_base::types::Condition;
use tonic::Status;

use super::Admin;
use super::checks::{Check, active_alarms};
use super::query::Query;
use crate::api::Components;
use crate::member::RequestError;

/// etcd's text.
const NO_LEADER: &str = "RAFT NO LEADER";

pub struct CheckResult {
    pub check: Check,
    pub result: Result<(), String>,
}

/// `/health`, etcd's older probe: alarms, leader and a read.
pub async fn health(State(admin): State<Admin>, RawQuery(raw): RawQuery) -> Response {
    let query = Query::parse(raw.as_deref());
    match unhealthy_reason(&admin.components, &query).await {
        None => {
            admin.components.member.state_metrics().health_successes.inc();
            health_response(StatusCode::OK, "true", "")
        }
        Some(reason) => {
            admin.components.member.state_metrics().health_failures.inc();
            if let Some(suppressed) = admin.unhealthy_log_limit.admit(rt::now()) {
                tracing::warn!(reason, suppressed, doc = "docs/runbooks/not-ready.md", "health check failed");
            }
            health_response(StatusCode::SERVICE_UNAVAILABLE, "false", &reason)
        }
    }
}

/// The response of [`health`] before the node has started.
pub fn no_leader() -> Response {
    health_response(StatusCode::SERVICE_UNAVAILABLE, "false", NO_LEADER)
}

/// The response of [`readyz`] before the node has started.
pub fn not_started(why: &str) -> Response {
    let body = format!("[-]started failed: {why}\n\n");
    (StatusCode::SERVICE_UNAVAILABLE, [(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response()
}

pub fn health_response(code: StatusCode, health: &str, reason: &str) -> Response {
    let body = serde_json::json!({ "health": health, "reason": reason });
    (code, [(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body.to_string()).into_response()
}

async fn unhealthy_reason(components: &Components, query: &Query) -> Option<String> {
    if components.health.has(Condition::Removed) {
        return Some(RequestError::Removed.to_string());
    }
    match active_alarms(components) {
        Ok(alarms) => {
            if let Some(alarm) = alarms.iter().find(|alarm| !query.exclude.contains(**alarm)) {
                return Some(format!("ALARM {alarm}"));
            }
        }
        Err(error) => return Some(format!("RANGE ERROR:{error}")),
    }
    if query.serializable {
        return Check::SerializableRead.run(components).await.err().map(|error| format!("RANGE ERROR:{error}"));
    }
    if components.member.replica().live_leader().is_none() {
        return Some(NO_LEADER.to_owned());
    }
    Check::LinearizableRead.run(components).await.err().map(|error| format!("RANGE ERROR:{error}"))
}

/// `/primary`: whether clients that write should use this member.
pub async fn primary(State(admin): State<Admin>) -> Response {
    let components = &admin.components;
    let checked = async {
        // First, because the role must be as new as a read.
        Check::LinearizableRead.run(components).await?;
        components.member.check_writable().map_err(|error| Status::from(error).message().to_owned())?;
        match components.health.conditions() {
            conditions if !conditions.can_serve() => Err(format!("member cannot serve: {conditions:?}")),
            _ if components.member.applier().role.is_in_doubt() => {
                Err("checking the archive for a forced promotion".to_owned())
            }
            _ => Ok(()),
        }
    };
    match checked.await {
        Ok(()) => "ok\n".into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n").into_response(),
    }
}

pub async fn livez(State(admin): State<Admin>, RawQuery(raw): RawQuery) -> Response {
    checks_response("livez", &Check::LIVE, &admin.components, &Query::parse(raw.as_deref())).await
}

pub async fn readyz(State(admin): State<Admin>, RawQuery(raw): RawQuery) -> Response {
    checks_response("readyz", &Check::READY, &admin.components, &Query::parse(raw.as_deref())).await
}

pub async fn livez_check(State(admin): State<Admin>, Path(name): Path<String>, RawQuery(raw): RawQuery) -> Response {
    one_check_response("livez", &Check::LIVE, &name, &admin.components, raw.as_deref()).await
}

pub async fn readyz_check(State(admin): State<Admin>, Path(name): Path<String>, RawQuery(raw): RawQuery) -> Response {
    one_check_response("readyz", &Check::READY, &name, &admin.components, raw.as_deref()).await
}

async fn one_check_response(
    probe: &str,
    checks: &[Check],
    name: &str,
    components: &Components,
    raw: Option<&str>,
) -> Response {
    match checks.iter().find(|check| check.name() == name) {
        Some(check) => checks_response(probe, &[*check], components, &Query::parse(raw)).await,
        None => {
            let known: Vec<&str> = checks.iter().map(|check| check.name()).collect();
            let text = format!("/{probe} has no check {name:?}: it has {}\n", known.join(", "));
            (StatusCode::NOT_FOUND, text).into_response()
        }
    }
}

async fn checks_response(probe: &str, checks: &[Check], components: &Components, query: &Query) -> Response {
    let mut checked = Vec::new();
    for check in checks {
        if !query.exclude.contains(check.name()) {
            let result = check.run(components).await;
            components.member.state_metrics().record_health_check(probe, check.name(), result.is_ok());
            checked.push(CheckResult { check: *check, result });
        }
    }
    probe_response(&checked, query)
}

pub fn probe_response(checked: &[CheckResult], query: &Query) -> Response {
    let is_well = checked.iter().all(|checked| checked.result.is_ok());
    let code = if is_well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = format_checks(checked, query.verbose);
    (code, [(header::CONTENT_TYPE, "text/plain; charset=utf-8")], body).into_response()
}

/// One line for each check if one fails or `verbose` is on; then "ok", or an empty line after a failure.
fn format_checks(checked: &[CheckResult], verbose: bool) -> String {
    let is_well = checked.iter().all(|checked| checked.result.is_ok());
    if is_well && !verbose {
        return "ok\n".to_owned();
    }
    let mut text = String::new();
    for CheckResult { check, result } in checked {
        // Writing to a string cannot fail.
        let _infallible = match result {
            Ok(()) => writeln!(text, "[+]{} ok", check.name()),
            Err(reason) => writeln!(text, "[-]{} failed: {reason}", check.name()),
        };
    }
    text.push_str(if is_well { "ok\n" } else { "\n" });
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(check: Check, result: Result<(), &str>) -> CheckResult {
        CheckResult { check, result: result.map_err(str::to_owned) }
    }

    #[test]
    fn successful_checks_print_ok() {
        assert_eq!(format_checks(&[checked(Check::SerializableRead, Ok(()))], false), "ok\n");
    }

    #[test]
    fn verbose_output_lists_each_check() {
        let all = [checked(Check::DataCorruption, Ok(())), checked(Check::SerializableRead, Ok(()))];
        let expected = "[+]data_corruption ok\n[+]serializable_read ok\nok\n";
        assert_eq!(format_checks(&all, true), expected);
    }

    #[test]
    fn failed_checks_are_listed_without_verbose() {
        let all =
            [checked(Check::SerializableRead, Ok(())), checked(Check::DataCorruption, Err("alarm activated: CORRUPT"))];
        let expected = "[+]serializable_read ok\n[-]data_corruption failed: alarm activated: CORRUPT\n\n";
        assert_eq!(format_checks(&all, false), expected);
    }
}
