"""Each file is a scenario. Its `main` gets a namespace and a working folder of its own."""
