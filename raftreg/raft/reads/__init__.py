"""What reads need to know: the leader's commit index, and the age of this server's state."""
