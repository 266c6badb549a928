"""Checked load at a fixed rate, for bench/soak and bench/scale."""
