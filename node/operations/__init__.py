"""The operations of each value type on a database's keys. They hide how a value is stored from the commands.

An operation looks up its key, raises `WrongTypeError` for a value of another type, and records what it changes.
"""
