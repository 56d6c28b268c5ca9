//! The history in Jepsen's format: one EDN map on each line, for each invocation and each completion.
//!
//! A value is `[key value]`, as `jepsen.independent` has it. A fault is a `:start` and a `:stop` of the process `:nemesis`.

use crate::history::{Call, History, KeyState, Operation, Outcome, kebab_case};
use crate::run_folder::Nanos;

pub fn format_edn(history: &History) -> String {
    let mut events: Vec<(Nanos, String)> = Vec::new();
    // A process has one call at a time, and none after a call of unknown outcome.
    let mut busy_until: Vec<(usize, Nanos)> = Vec::new();
    let mut processes = 0;
    for call in &history.calls {
        let process = match busy_until.iter().position(|(_, until)| *until < call.began) {
            Some(index) => busy_until.swap_remove(index).0,
            None => {
                processes += 1;
                processes - 1
            }
        };
        if call.outcome != Outcome::Unknown {
            busy_until.push((process, call.ended));
        }
        events.extend(format_call(call, process));
    }
    for fault in &history.faults {
        let value = quote_edn_string(&format!("{}: {}", fault.nemesis, fault.description));
        for (time, f) in [(fault.began, "start"), (fault.healed, "stop")] {
            events.push((time, format!(":type :info, :process :nemesis, :f :{f}, :value {value}")));
        }
    }
    events.sort_by_key(|(time, _)| *time);
    let line = |(index, (time, fields)): (usize, &(Nanos, String))| {
        format!("{{:index {index}, :time {}, {fields}}}\n", time.saturating_sub(history.start_time()))
    };
    events.iter().enumerate().map(line).collect()
}

fn format_call(call: &Call, process: usize) -> [(Nanos, String); 2] {
    let mut common =
        format!(":process {process}, :f :{}, :client :{}", kebab_case(call.operation), kebab_case(call.client));
    common.extend(call.node.map(|node| format!(", :node {node}")));
    common.extend(call.request.map(|request| format!(", :request-id {request}")));
    common.extend((call.allow_stale_ms > 0).then(|| format!(", :allow-stale-ms {}", call.allow_stale_ms)));
    let event =
        |kind: &str, value: &str| format!(":type :{kind}, {common}, :value [{} {value}]", quote_edn_string(&call.key));

    let sets_label = matches!(call.operation, Operation::CreateKey | Operation::UpdateKey);
    let argument = if sets_label { format!("{{:label {}}}", call.label) } else { "nil".into() };
    let result = match call.state {
        Some(KeyState { enabled, primary, label, .. }) => {
            format!("{{:enabled {enabled}, :primary {primary}, :label {label}}}")
        }
        None if call.version > 0 => format!("{{:primary {}}}", call.version),
        None => "nil".into(),
    };
    let completion = match call.outcome {
        Outcome::Ok => format!("{}, :revision {}", event("ok", &result), call.revision),
        Outcome::Refused | Outcome::Failed => {
            format!("{}, :error {}", event("fail", &argument), quote_edn_string(&call.reason))
        }
        Outcome::Unknown => format!("{}, :error {}", event("info", &argument), quote_edn_string(&call.reason)),
    };
    [(call.began, event("invoke", &argument)), (call.ended, completion)]
}

/// EDN's strings have JSON's escapes.
fn quote_edn_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_is_reused_after_an_answer_but_not_after_an_unknown_outcome() {
        let rotate = |began, outcome| {
            let (operation, key, reason) = (Operation::RotateKey, "k".into(), "a \"b\"".into());
            Call { began, ended: began + 5, operation, key, outcome, reason, ..Call::default() }
        };
        let calls = vec![rotate(10, Outcome::Failed), rotate(20, Outcome::Unknown), rotate(30, Outcome::Ok)];
        let edn = format_edn(&History { calls, ..History::default() });
        let lines: Vec<&str> = edn.lines().collect();
        let info = r#"{:index 3, :time 15, :type :info, :process 0, :f :rotate-key, :client :probe, :value ["k" nil], :error "a \"b\""}"#;
        assert_eq!(lines[3], info);
        assert!(lines[4].starts_with("{:index 4, :time 20, :type :invoke, :process 1,"), "{edn}");
    }
}
