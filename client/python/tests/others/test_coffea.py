"""coffea needs nothing but `moso.Executor`."""

import os

import awkward
import hist
import moso
import numpy
import uproot
from coffea import processor
from coffea.nanoevents import BaseSchema

FILES, EVENTS, CHUNK = 3, 4000, 1000


class Momenta(processor.ProcessorABC):
    def process(self, events):
        # Far larger than what a job's result holds by itself.
        momenta = hist.Hist.new.Reg(200, 0, 200, name="pt").Reg(100, -3, 3, name="eta").Int64()
        chosen = events.Muon_pt > 10
        momenta.fill(pt=awkward.flatten(events.Muon_pt[chosen]), eta=awkward.flatten(events.Muon_eta[chosen]))
        return {"events": len(events), "momenta": momenta, "jobs": {os.environ.get("MOSO_JOB_ID")}}

    def postprocess(self, accumulator):
        return accumulator


def write(file, seed):
    random = numpy.random.default_rng(seed)
    counts = random.poisson(2, EVENTS)
    columns = {"pt": random.exponential(30, counts.sum()), "eta": random.normal(0, 1, counts.sum())}
    muons = awkward.unflatten(awkward.zip(columns), counts)
    with uproot.recreate(file) as out:
        out.mktree("Events", {"Muon": muons.type.content}).extend({"Muon": muons})
    return str(file)


def test_an_analysis_is_the_same_as_on_one_machine(tmp_path):
    files = {"muons": [write(tmp_path / f"{seed}.root", seed) for seed in range(FILES)]}

    def analyse(executor):
        runner = processor.Runner(executor=executor, schema=BaseSchema, chunksize=CHUNK, metadata_cache={})
        return runner(files, processor_instance=Momenta(), treename="Events")

    here = analyse(processor.IterativeExecutor(status=False))
    with moso.Executor(2) as pool:
        there = analyse(processor.FuturesExecutor(pool=pool, status=False))
    assert here["events"] == there["events"] == FILES * EVENTS
    assert here["momenta"].sum() > EVENTS
    assert here["momenta"] == there["momenta"]
    assert len(there["jobs"] - {None}) == FILES * EVENTS // CHUNK
