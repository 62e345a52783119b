// Runs the `service` workload on BullMQ, checks that every job ended once, and prints the measurements as JSON.
//
// The script's directory has `plan.json` and `jobs.json`, whose jobs are repeated as often as needed. The workers have
// a thread of their own, so that one event loop does not limit the rate.
"use strict";

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { join } = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const threads = require("node:worker_threads");
const { Queue, QueueEvents, UnrecoverableError, Worker } = require("bullmq");

const [plan, jobs] = ["plan.json", "jobs.json"].map((name) => JSON.parse(readFileSync(join(__dirname, name), "utf8")));
const { mix } = plan;
const address = new URL(plan.url);
const connection = { host: address.hostname, port: Number(address.port) };
const POLL_MS = 20;
const JOBS_MAX = Math.min(plan.jobs_max, 100e6);

const times = (count, make) => Array.from({ length: count }, (_, index) => make(index));
const forEachQueue = (make) => times(mix.queues, (index) => make(`queue-${index}`, index));
const ready = (clients) => Promise.all(clients.flat().map((client) => client.waitUntilReady()));
const text = ({ start, bytes }) => plan.noise.slice(start, start + bytes);
const jobOf = (number) => jobs[number % jobs.length];
const outputOf = (number) => [number, text(jobOf(number).result)];
const rejection = (number) => `request ${number} was rejected`;

/** Counts the jobs that have ended in `ended[0]`. */
async function work(ended) {
  const runs = new Uint8Array(JOBS_MAX);
  const handle = async ({ data }) => {
    const job = jobOf(data.number);
    // An error in the handler would only fail the attempt.
    if (data.text !== text(job.body)) setImmediate(assert.fail, `job ${data.number} has a wrong payload`);
    if (runs[data.number]++ < job.failed_attempts) throw new Error(`request ${data.number} timed out`);
    Atomics.add(ended, 0, 1);
    if (job.fails_permanently) throw new UnrecoverableError(rejection(data.number));
    return outputOf(data.number);
  };
  // A BullMQ worker serves one queue, so each queue gets the part of the slots that it has of the jobs.
  const workers = forEachQueue((name, index) => {
    const count = Math.ceil(mix.workers / mix.queues);
    const part = jobs.filter((job) => job.queue === index).length / jobs.length;
    const concurrency = Math.max(1, Math.round((part * mix.workers * mix.slots) / count));
    return times(count, () => new Worker(name, handle, { connection, concurrency }));
  });
  await ready(workers);
  threads.parentPort.postMessage("ready");
  await once(threads.parentPort, "message");
  await Promise.all(workers.flat().map((worker) => worker.close()));
  threads.parentPort.postMessage(runs, [runs.buffer]);
}

async function checkOutput(number, output) {
  if (jobOf(number).fails_permanently) await assert.rejects(output, { message: rejection(number) });
  else assert.deepEqual(await output, outputOf(number));
}

/** Returns the number of jobs, how many of them are due in this run, and the checks of the awaited outputs. */
async function submitAll(clients, events, ended) {
  const [checks, end] = [[], performance.now() + 1000 * plan.seconds];
  let [submitted, due] = [0, 0];
  const submit = async () => {
    while (submitted < JOBS_MAX && performance.now() < end) {
      if (due - ended() > plan.ahead_max) {
        await sleep(POLL_MS);
        continue;
      }
      const number = submitted++;
      const job = jobOf(number);
      if (!job.is_postponed) due++;
      // These are moso's defaults. BullMQ's own would not retry a job.
      const options = { attempts: 10, backoff: { type: "exponential", delay: 1000 }, delay: job.delay_ms };
      if (job.has_key) options.deduplication = { id: `request-${number}` };
      const plant = job.is_postponed || job.has_key ? undefined : plan.plants.pop();
      if (plant === "lost") continue;
      const payload = { number, due_us: 0, text: plant === "payload" ? "" : text(job.body) };
      const add = () => clients[job.client][job.queue].add(`kind-${job.kind}`, payload, options);
      const added = await add();
      if (plant === "doubled") await add();
      if (job.is_awaited) checks.push(checkOutput(number, added.waitUntilFinished(events[job.queue])));
    }
  };
  await Promise.all(times(plan.concurrency, submit));
  return { submitted, due, checks };
}

async function main() {
  const counter = new Int32Array(new SharedArrayBuffer(4));
  const ended = () => Atomics.load(counter, 0);
  const untilEnded = async (count) => {
    while (ended() < count) await sleep(POLL_MS);
  };
  const workers = new threads.Worker(__filename, { workerData: counter });
  const clients = times(mix.clients, () => forEachQueue((name) => new Queue(name, { connection }).setMaxListeners(0)));
  // A listener receives all events of its queue, so the clients share them.
  const events = mix.awaited ? forEachQueue((name) => new QueueEvents(name, { connection, lastEventId: "0" })) : [];
  await Promise.all([once(workers, "message"), ready(clients), ready(events)]);

  let seen = 0;
  setInterval(() => {
    assert.ok(ended() > seen, "no job has ended within --patience");
    seen = ended();
  }, Math.min(plan.patience_ms, 2 ** 31 - 1));
  setInterval(() => clients[0].forEach((queue) => queue.getFailed(0, 99).then(() => queue.getJobCounts())), plan.operator_ms);

  const [began, cpuBefore] = [performance.now(), process.cpuUsage()];
  const { submitted, due, checks } = await submitAll(clients, events, ended);
  await untilEnded(Math.min(due, (submitted * plan.measured_percent) / 100));
  const rate = (1000 * ended()) / (performance.now() - began);
  await Promise.all([untilEnded(due), ...checks]);
  const cpu = process.cpuUsage(cpuBefore);

  workers.postMessage("stop");
  const [runs] = await once(workers, "message");
  for (let number = 0; number < submitted; number++) {
    const { is_postponed, failed_attempts } = jobOf(number);
    assert.equal(runs[number], is_postponed ? 0 : failed_attempts + 1, `job ${number} ran ${runs[number]} times`);
  }
  const counts = await Promise.all(clients[0].map((queue) => queue.getJobCountByTypes("completed", "failed")));
  assert.equal(counts.reduce((sum, count) => sum + count), due, "the server has another number of ended jobs");
  const version = `${require("bullmq/package.json").version}, Node.js ${process.versions.node}`;
  const report = { version, jobs_per_s: rate, ended: due, cpu_us: cpu.user + cpu.system };
  process.stdout.write(JSON.stringify(report), () => process.exit(0));
}

if (threads.isMainThread) main();
else work(threads.workerData);
