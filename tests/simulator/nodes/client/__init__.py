"""The bundled clients under generated histories, with the promises of docs/guides/client.md as the oracle."""
