"""The deployments of deploy/, with stand-ins for containers, the kubelet and systemd."""
