# Unpacks the registry server. Installing its package would enable a service on all interfaces.
use_archive bookworm main
unpack . docker-registry
