mod full_disk;
mod identity;
mod last_block;
mod log;
mod log_damage;
mod packs;
mod state;
mod value;
