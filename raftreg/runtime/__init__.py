"""What a process needs from its host and its event loop: time, tasks, names, files, imports."""
