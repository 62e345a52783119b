//! Rights, bans, shares and caps hold for every way to start a job.
