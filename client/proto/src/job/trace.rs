//! Validates a task's [W3C Trace Context](https://www.w3.org/TR/trace-context/).

use crate::Code;
use crate::v1::TraceContext;

impl TraceContext {
    /// Maximum length of `tracestate` in bytes. The standard asks systems to propagate at least this much.
    pub const STATE_BYTES_MAX: usize = 512;

    /// Checks whether a node accepts this context.
    ///
    /// # Errors
    /// The code and the message with which a node refuses it.
    pub fn check(&self) -> Result<(), (Code, String)> {
        if !is_traceparent(&self.traceparent) {
            let text = format!(
                "traceparent {:?} is invalid: use the form 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
                self.traceparent.chars().take(64).collect::<String>()
            );
            return Err((Code::Invalid, text));
        }
        let (bytes, max) = (self.tracestate.len(), Self::STATE_BYTES_MAX);
        if bytes > max {
            let text =
                format!("tracestate is {bytes} bytes long, but at most {max} are allowed: remove its last entries");
            return Err((Code::TooLarge, text));
        }
        if !self.tracestate.bytes().all(|byte| matches!(byte, b'\t' | b' '..=b'~')) {
            return Err((Code::Invalid, "tracestate must contain only printable ASCII characters".into()));
        }
        Ok(())
    }
}

fn is_traceparent(text: &str) -> bool {
    let is_hex =
        |part: &str, digits| part.len() == digits && part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    let is_id = |part: &str, digits| is_hex(part, digits) && part.bytes().any(|digit| digit != b'0');
    let mut parts = text.splitn(4, '-');
    let [version, trace, span, flags] = [(); 4].map(|()| parts.next().unwrap_or_default());
    is_hex(version, 2) && version != "ff" && is_id(trace, 32) && is_id(span, 16) && is_hex(flags, 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_trace_contexts_are_refused() {
        let valid = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let refusal = |parent: &str, state: &str| {
            TraceContext { traceparent: parent.into(), tracestate: state.into() }.check().err().map(|(code, _)| code)
        };
        assert_eq!(refusal(valid, "a=1, b=2"), None);
        let no_span = valid.replace("00f067aa0ba902b7", &"0".repeat(16));
        for parent in [String::new(), valid.to_uppercase(), format!("{valid}-"), valid.replacen("00", "ff", 1), no_span]
        {
            assert_eq!(refusal(&parent, ""), Some(Code::Invalid), "{parent}");
        }
        assert_eq!(refusal(valid, "a=\n"), Some(Code::Invalid));
        assert_eq!(refusal(valid, &"a".repeat(TraceContext::STATE_BYTES_MAX + 1)), Some(Code::TooLarge));
    }
}
