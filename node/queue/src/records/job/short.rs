//! Leaves the large parts out of records, for those who hold many at once. Small and damaged records stay as they are.

use super::{Attempt, EndedJob, Report, Value};
use crate::base::codec::cut;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A record of up to this size is not worth decoding. The name of a file and the address of a log are shorter too.
const SMALL_BYTES: usize = 1 << 10;

impl Report {
    pub(crate) fn drop_value(&mut self) {
        // Without the field, the output may have a value of an earlier release, and must keep that meaning.
        if self.value.is_some() {
            self.value = Value::new(None, &self.output);
        }
    }

    fn shorten(&mut self) {
        #[derive(Serialize, Deserialize)]
        struct Log {
            pilot_id: String,
        }
        let log = serde_json::from_slice::<Log>(&self.details);
        let log = log.and_then(|log| serde_json::to_vec(&Log { pilot_id: cut(&log.pilot_id, SMALL_BYTES).into() }));
        self.details = log.unwrap_or_default().into();
        if !matches!(&self.value, Some(Value::File(name)) if name.len() <= SMALL_BYTES) {
            self.drop_value();
        }
    }
}

fn if_large(record: &Bytes) -> Option<Bytes> {
    (record.len() > SMALL_BYTES).then(|| record.clone())
}

fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut record = Vec::new();
    encode(&mut record);
    record.into_boxed_slice().into()
}

impl EndedJob {
    /// A record without its value. `None`: it is small, or has none.
    pub fn without_value(record: &Bytes) -> Option<Bytes> {
        let mut ended = EndedJob::decode(0, if_large(record)?).ok().filter(|ended| ended.report.value.is_some())?;
        ended.report.drop_value();
        Some(encoded(|out| ended.encode(out)))
    }

    /// What lists, retries and deletions need of a record. Of the details, that is the address of the log, and of the
    /// value, the name of its file. The output and the errors stay, which have at most 13 KiB.
    pub fn shortened(record: Bytes) -> Bytes {
        let Some(Ok(mut ended)) = if_large(&record).map(|record| EndedJob::decode(0, record)) else { return record };
        ended.report.shorten();
        encoded(|out| ended.encode(out))
    }
}

impl Attempt {
    /// See [`EndedJob::shortened`].
    pub fn shortened(record: Bytes) -> Bytes {
        let Some(Ok(mut attempt)) = if_large(&record).map(|record| Attempt::decode(0, record)) else { return record };
        attempt.end.report.shorten();
        encoded(|out| attempt.encode(out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClassId, ClassKey, Job};
    use moso_proto::JobState;

    const LOG: &str = r#"{"pilot_id":"https://logs/1|PR|3"}"#;

    fn job(output: &'static [u8], details: &str, value: Option<Value>) -> EndedJob {
        let (output, details) = (Bytes::from_static(output), Bytes::copy_from_slice(details.as_bytes()));
        EndedJob {
            job: Job::new(2, 1, ClassId(0), JobState::Finished, 9),
            key: ClassKey::default().into(),
            created_ms: 5,
            ended_ms: 9,
            worker: "w".into(),
            report: Report {
                errors: vec![("exe".into(), 1, "text".into())],
                output,
                details,
                value,
                ..Report::default()
            },
            step: None,
        }
    }

    fn record(output: &'static [u8], details: &str, value: Option<Value>) -> Bytes {
        encoded(|out| job(output, details, value).encode(out))
    }

    fn value(bytes: usize) -> Option<Value> {
        Some(Value::Bytes(vec![7; bytes].into()))
    }

    #[test]
    fn a_shortened_record_keeps_the_log_and_the_file() {
        let details = format!(r#"{{"more":"{}",{}"#, "x".repeat(9_000), &LOG[1..]);
        let file = Some(Value::File("name".into()));
        assert_eq!(EndedJob::shortened(record(b"out", &details, value(9_000))), record(b"out", LOG, None));
        assert_eq!(EndedJob::shortened(record(b"out", &details, file.clone())), record(b"out", LOG, file));
        let attempt = |details: &str| encoded(|out| Attempt::of(job(b"out", details, None)).encode(out));
        assert_eq!(Attempt::shortened(attempt(&details)), attempt(LOG));
        for kept in [record(b"out", "{}", value(9)), Bytes::from(vec![1; 9_000])] {
            assert_eq!((EndedJob::without_value(&kept), EndedJob::shortened(kept.clone())), (None, kept));
        }
    }

    #[test]
    fn the_output_keeps_its_meaning_without_the_value() {
        let old = b"printed:hello\x00\x05\x00\xffvalue\xfe\x00";
        assert_eq!(
            EndedJob::without_value(&record(old, "{}", value(9_000))),
            Some(record(old, "{}", Some(Value::Absent)))
        );
        assert_eq!(EndedJob::shortened(record(old, &" ".repeat(9_000), None)), record(old, "", None));
    }
}
