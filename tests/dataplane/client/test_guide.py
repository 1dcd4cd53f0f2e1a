"""The page for users says what is true."""

import ast
import re
from pathlib import Path

from raftreg.dataplane import client

PAGE = Path(__file__).parents[3] / "docs/guides/mesh-client.md"


def test_examples() -> None:
    """Everything that the examples use exists."""
    blocks = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert len(blocks) > 5
    for block in blocks:
        tree = compile(block, str(PAGE), "exec", ast.PyCF_ONLY_AST | ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        for node in ast.walk(tree):
            if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
                owner = {"mesh": client.MeshClient, "MeshClient": client.MeshClient}
                if node.value.id in owner:
                    assert hasattr(owner[node.value.id], node.attr), node.attr
