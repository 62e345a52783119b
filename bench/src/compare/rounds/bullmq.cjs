// Runs the `service` workload on BullMQ, checks that every job ended once, and prints the measurements as JSON.
//
// usage: node bullmq.cjs DIRECTORY
//
// The directory has `plan.json` and `jobs.json`. The workers have a thread of their own, so that one event loop does not
// limit the rate.
"use strict";

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { join } = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const threads = require("node:worker_threads");
const { Queue, QueueEvents, UnrecoverableError, Worker } = require("bullmq");
require("ioredis");

const directory = process.argv[2];
if (!directory) process.exit(0);
const [plan, jobs] = ["plan.json", "jobs.json"].map((name) => JSON.parse(readFileSync(join(directory, name), "utf8")));
const { mix } = plan;
const address = new URL(plan.url);
const connection = { host: address.hostname, port: Number(address.port) };
const POLL_MS = 20;

const times = (count, make) => Array.from({ length: count }, (_, index) => make(index));
const forEachQueue = (make) => times(mix.queues, (index) => make(`queue-${index}`, index));
const ready = (clients) => Promise.all(clients.flat().map((client) => client.waitUntilReady()));
const text = ({ start, bytes }) => plan.noise.slice(start, start + bytes);
const outputOf = (number) => [number, text(jobs[number].result)];
const rejection = (number) => `request ${number} was rejected`;

/** Counts the jobs that have ended in `ended[0]`. */
async function work(ended) {
  const runs = new Uint8Array(jobs.length);
  const handle = async ({ data }) => {
    const job = jobs[data.number];
    assert.equal(data.text, text(job.body));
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
  threads.parentPort.postMessage(runs);
}

async function checkOutput(number, output) {
  if (jobs[number].fails_permanently) await assert.rejects(output, { message: rejection(number) });
  else assert.deepEqual(await output, outputOf(number));
}

/** Returns the checks of the awaited outputs once all jobs are submitted. */
async function submitAll(clients, events) {
  const checks = [];
  const remaining = jobs.entries();
  const submit = async () => {
    for (const [number, job] of remaining) {
      // These are moso's defaults. BullMQ's own would not retry a job.
      const options = { attempts: 10, backoff: { type: "exponential", delay: 1000 }, delay: job.delay_ms };
      if (job.has_key) options.deduplication = { id: `request-${number}` };
      const payload = { number, due_us: 0, text: text(job.body) };
      const added = await clients[job.client][job.queue].add(`kind-${job.kind}`, payload, options);
      if (job.is_awaited) checks.push(checkOutput(number, added.waitUntilFinished(events[job.queue])));
    }
  };
  await Promise.all(times(plan.concurrency, submit));
  return checks;
}

async function main() {
  const counter = new Int32Array(new SharedArrayBuffer(4));
  const ended = () => Atomics.load(counter, 0);
  const untilEnded = async (count) => {
    while (ended() < count) await sleep(POLL_MS);
  };
  const workers = new threads.Worker(__filename, { argv: [directory], workerData: counter });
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
  const checks = await submitAll(clients, events);
  await untilEnded(plan.measured_jobs);
  const rate = (1000 * ended()) / (performance.now() - began);
  const due = jobs.filter((job) => !job.is_postponed);
  await Promise.all([untilEnded(due.length), ...checks]);
  const cpu = process.cpuUsage(cpuBefore);

  workers.postMessage("stop");
  const [runs] = await once(workers, "message");
  jobs.forEach((job, number) => {
    assert.equal(runs[number], job.is_postponed ? 0 : job.failed_attempts + 1, `job ${number} ran ${runs[number]} times`);
  });
  const counts = await Promise.all(clients[0].map((queue) => queue.getJobCountByTypes("completed", "failed")));
  assert.equal(counts.reduce((sum, count) => sum + count), due.length, "the server has another number of ended jobs");
  const version = `${require("bullmq/package.json").version}, Node.js ${process.versions.node}`;
  const report = { version, jobs_per_s: rate, ended: due.length, cpu_us: cpu.user + cpu.system };
  process.stdout.write(JSON.stringify(report), () => process.exit(0));
}

if (threads.isMainThread) main();
else work(threads.workerData);
