"""Plays the scenarios with the Rust service of tests/scenarios."""
