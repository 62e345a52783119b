mod cluster;
mod frames;
mod hostile;
mod older;
mod queue;
mod talk;
