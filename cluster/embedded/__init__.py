"""A server that runs for as long as any process has its directory open.

Three `flock` locks hold all shared state. The kernel releases them when a process dies, so none can be stale.

| File          | Lock                                                                                       |
| ------------- | ------------------------------------------------------------------------------------------ |
| users.lock    | Shared by each process that uses it.  The server waits to get it exclusively, then exits.  |
| server.lock   | Exclusive. The opener that gets it starts the server, which inherits it.                   |
| settings.json | Exclusive. The server takes it once it has loaded the data and the file has its settings.  |

An opener takes users.lock first. It is thus either in time to keep the server running, or waits until that has exited.
"""
