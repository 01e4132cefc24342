"""From a request or a journal entry to its handler and its reply."""
