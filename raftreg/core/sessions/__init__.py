"""Sessions, which hold locks and permits of semaphores."""
