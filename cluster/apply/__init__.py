"""Make a cluster match a description: observe it, plan one step, run that step and repeat."""
