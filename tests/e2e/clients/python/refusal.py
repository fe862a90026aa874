"""What the drivers of both clients know."""

PATIENCE = 60


class Refused(Exception):
    """The broker answered CONNECT with this code."""

    def __init__(self, code: int) -> None:
        super().__init__(code)
        self.code = code
