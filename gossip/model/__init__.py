"""The data of the cluster core: members, slots, messages and effects."""
