"""The exceptions. Their first job is to tell "not done" from "unknown"."""


class Error(Exception):
    """The base of all exceptions of this package."""


class UnknownOutcomeError(Error):
    """The write may have taken effect, or may still do so. Read to find out."""


class NotDoneError(Error):
    """The call had no effect, and never will. It can be made again."""


class UnavailableError(NotDoneError):
    """The cluster could not serve the call in time."""


class SnapshotLostError(UnavailableError):
    """A snapshot, or a long scan, has ended: a partition has failed over or moved, or its node had no memory for old values."""


class InvalidError(NotDoneError, ValueError):
    """An argument is invalid or too large, or a value that is to be incremented is no integer."""


class DeniedError(NotDoneError):
    """The user lacks a permission, or the token is unknown."""


class ConditionFailedError(NotDoneError):
    """The key is not as an `if_…` argument demands."""


class ConflictError(NotDoneError):
    """Other writes were in the way of a transaction until the time was up."""


class FencedError(NotDoneError):
    """Another client has got the lock since."""


class LockHeldError(NotDoneError):
    """Another client has held the lock for as long as the call was to wait."""


class LostError(Error):
    """A lease or a lock has ended before its holder has released it."""


class CompactedError(Error):
    """The changes that a watch needs are no longer kept, or its cursor is of another cluster or history. Start again from the current values."""


class ForkError(Error):
    """A lock, lease, scan, snapshot, cache or watch of the parent process was used after a fork."""
