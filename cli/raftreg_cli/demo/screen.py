"""A view that fills the terminal and never scrolls."""

from collections.abc import Sequence

from rich.console import Console, Group, RenderableType
from rich.control import Control
from rich.segment import Segments


class Screen:
    """Draws on the alternate screen. It writes only changed lines, so selected text stays selected.

    Args:
        console: The terminal, within `Console.screen`.
    """

    def __init__(self, console: Console) -> None:
        self._console = console
        self._size = console.size
        self._shown: dict[int, object] = {}

    def draw(self, parts: Sequence[RenderableType]) -> None:
        """Show the parts below each other. Lines beyond the height of the terminal are left out."""
        console = self._console
        if (size := console.size) != self._size:
            self._size, self._shown = size, {}
        lines = console.render_lines(Group(*parts), console.options.update(height=size.height))
        with console:  # one write
            for row, line in enumerate(lines):
                if self._shown.get(row) != line:
                    self._shown[row] = line
                    console.control(Control.move_to(0, row))
                    console.print(Segments(line), end="")
