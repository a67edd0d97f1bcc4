"""A real Prometheus, with the packaged rules and dashboard, watches servers whose faults are caused on purpose."""
