"""FT.AGGREGATE, FT.CURSOR and FT.HYBRID, and the expression language that an index's FILTER also uses."""
