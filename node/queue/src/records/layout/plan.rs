//! The fixed part of a [`Plan`].

use crate::base::codec::{Get, Put, decode_value, encode_value};
use crate::base::error::Error;
use crate::records::plan::{
    InputSizes, MemoryEstimate, Pause, Plan, Rule, Sample, Stage, TaskPolicy, TaskProgress, Then,
};
use crate::records::rest_end::RestEnd;
use std::num::NonZeroU8;

/// A bit in the stage that says that the fields of feature level 8 come last.
const SIZES: u8 = 0x80;
/// Bits in the stage that say that the runs of failures and [`TaskProgress::estimate`] follow those.
const FAILED_IN_A_ROW: u8 = 0x40;
const ESTIMATE: u8 = 0x20;
/// Bits in the stage that say that [`TaskProgress::remake`] and [`TaskProgress::slicing`] come last.
const REMAKE: u8 = 0x10;
const SLICING: u8 = 0x08;
/// Bits in the second byte: [`TaskPolicy::after_any`], and whether [`TaskPolicy::scout_quorum`] follows the number of scouts.
const AFTER_ANY: u8 = 0x01;
const SCOUT_QUORUM: u8 = 0x02;

impl Plan {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let bit = |bit: u8, is_set: bool| if is_set { bit } else { 0 };
        let has_run = self.progress.failed_in_a_row > 0 || self.progress.retried_in_a_row > 0;
        let newer = bit(FAILED_IN_A_ROW, has_run)
            | bit(ESTIMATE, self.progress.estimate.is_some())
            | bit(REMAKE, self.progress.remake.is_some())
            | bit(SLICING, self.progress.slicing.is_some());
        out.put_u8(self.progress.stage as u8 | bit(SIZES, self.has_sizes()) | newer);
        out.put_u8(bit(AFTER_ANY, self.policy.after_any) | bit(SCOUT_QUORUM, self.policy.scout_quorum.is_some()));
        out.put_u32(self.policy.scouts);
        if let Some(quorum) = self.policy.scout_quorum {
            out.put_u8(quorum.get());
        }
        out.put_u32(self.policy.after.len() as u32);
        self.policy.after.iter().for_each(|&task| out.put_u64(task));
        out.put_u32(self.progress.samples.len() as u32);
        for sample in &self.progress.samples {
            out.put_u64(sample.memory_kib);
            out.put_u64(sample.run_ms);
        }
        out.put_u32(self.policy.rules.len() as u32);
        for rule in &self.policy.rules {
            out.put_u8(u8::from(rule.code.is_some()));
            out.put_i32(rule.code.unwrap_or(0));
            out.put_str(&rule.text);
            rule.then.encode(out);
        }
        let (Pause { permille, after }, before) = (self.policy.pause, self.progress.uncounted);
        [self.policy.goal, permille, after, before.0, before.1].into_iter().for_each(|number| out.put_u32(number));
        out.put_str(&self.progress.verdict);
        if self.has_sizes() {
            self.encode_sizes(out);
        }
        if has_run {
            out.put_u32(self.progress.failed_in_a_row);
            out.put_u32(self.progress.retried_in_a_row);
        }
        if let Some(estimate) = self.progress.estimate {
            out.put_u32(estimate.mib);
            out.put_u32(estimate.limit_mib);
            out.put_u8(u8::from(estimate.covers_raised));
        }
        if let Some(remake) = &self.progress.remake {
            out.put_bytes(&encode_value(remake));
        }
        if let Some(slicing) = &self.progress.slicing {
            out.put_bytes(&encode_value(slicing));
        }
    }

    pub(super) fn decode(get: &mut Get) -> Result<Plan, Error> {
        let head = get.u8()?;
        let stage = match head & !(SIZES | FAILED_IN_A_ROW | ESTIMATE | REMAKE | SLICING) {
            1 => Stage::After,
            2 => Stage::Scouts,
            3 => Stage::Open,
            4 => Stage::Stopped,
            5 => Stage::Paused,
            6 => Stage::Reached,
            7 => Stage::Blocked,
            _ => return Err(get.damaged()),
        };
        let (flags, scouts) = (get.u8()?, get.u32()?);
        let after_any = flags & AFTER_ANY != 0;
        let scout_quorum = match flags & !AFTER_ANY {
            0 => None,
            SCOUT_QUORUM => Some(NonZeroU8::new(get.u8()?).ok_or_else(|| get.damaged())?),
            _ => return Err(get.damaged()),
        };
        let after = (0..get.count(8)?).map(|_| get.u64()).collect::<Result<_, _>>()?;
        let samples =
            (0..get.count(16)?).map(|_| Ok(Sample { memory_kib: get.u64()?, run_ms: get.u64()?, disk_kib: 0 }));
        let samples = samples.collect::<Result<_, Error>>()?;
        let rules = (0..get.count(8)?).map(|_| {
            let code = match (get.bool()?, get.i32()?) {
                (true, code) => Some(code),
                (false, 0) => None,
                (false, _) => return Err(get.damaged()),
            };
            Ok(Rule { code, text: get.str()?, then: Then::decode(get)? })
        });
        let rules = rules.collect::<Result<_, Error>>()?;
        let goal = get.u32()?;
        let pause = Pause { permille: get.u32()?, after: get.u32()? };
        let uncounted = (get.u32()?, get.u32()?);
        let verdict = get.str()?;
        let policy = TaskPolicy { after, after_any, scouts, scout_quorum, rules, goal, pause, ..TaskPolicy::default() };
        let mut plan =
            Plan { policy, progress: TaskProgress { stage, samples, uncounted, verdict, ..TaskProgress::default() } };
        if head & SIZES != 0 {
            plan.decode_sizes(get)?;
        }
        if head & FAILED_IN_A_ROW != 0 {
            (plan.progress.failed_in_a_row, plan.progress.retried_in_a_row) =
                Some((get.u32()?, get.u32()?)).filter(|&runs| runs != (0, 0)).ok_or_else(|| get.damaged())?;
        }
        if head & ESTIMATE != 0 {
            plan.progress.estimate =
                Some(MemoryEstimate { mib: get.u32()?, limit_mib: get.u32()?, covers_raised: get.bool()? });
        }
        if head & REMAKE != 0 {
            plan.progress.remake = Some(decode_value(&get.bytes()?, "task record")?);
        }
        if head & SLICING != 0 {
            plan.progress.slicing = Some(decode_value(&get.bytes()?, "task record")?);
        }
        Ok(plan)
    }

    /// Encodes [`TaskProgress::ended`], which is in a task's record but not in a submission.
    pub(super) fn encode_ended(&self, out: &mut Vec<u8>) {
        out.put_u32(self.progress.ended.len() as u32);
        for (below, end) in &self.progress.ended {
            out.put_u32(*below);
            end.encode(out);
        }
    }

    pub(super) fn decode_ended(&mut self, get: &mut Get) -> Result<(), Error> {
        let ended = (0..get.count(14)?).map(|_| Ok((get.u32()?, RestEnd::decode(get.u8()?, get)?)));
        self.progress.ended = ended.collect::<Result<_, Error>>()?;
        Ok(())
    }

    /// Whether it has fields of feature level 8. Without them, its encoding is that of earlier levels.
    fn has_sizes(&self) -> bool {
        self.policy.default_memory
            || self.policy.inputs.is_some()
            || self.progress.samples.iter().any(|sample| sample.disk_kib > 0)
    }

    fn encode_sizes(&self, out: &mut Vec<u8>) {
        self.progress.samples.iter().for_each(|sample| out.put_u64(sample.disk_kib));
        out.put_u8(u8::from(self.policy.default_memory));
        out.put_u8(u8::from(self.policy.inputs.is_some()));
        if let Some(InputSizes { usual_mib, larger }) = &self.policy.inputs {
            out.put_u32(*usual_mib);
            out.put_u32(larger.len() as u32);
            larger.iter().flat_map(|&(position, mib)| [position, mib]).for_each(|number| out.put_u32(number));
        }
    }

    fn decode_sizes(&mut self, get: &mut Get) -> Result<(), Error> {
        for sample in &mut self.progress.samples {
            sample.disk_kib = get.u64()?;
        }
        self.policy.default_memory = get.bool()?;
        if get.bool()? {
            let usual_mib = get.u32()?;
            let larger = (0..get.count(8)?).map(|_| Ok((get.u32()?, get.u32()?))).collect::<Result<_, Error>>()?;
            self.policy.inputs = Some(InputSizes { usual_mib, larger });
        }
        if self.has_sizes() { Ok(()) } else { Err(get.damaged()) }
    }
}
