"""Run mixed traffic for hours (`record`), and check that no resource keeps growing (`plot`)."""
