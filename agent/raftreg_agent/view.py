"""Sets up the copy of the catalog: follows the servers, and saves it for the next start."""

from raftreg.errors import NotProposed
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.remote.view.saved_view import SavedView
from raftreg.runtime.background import logged_errors
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import AppParts, Context


def setup(
    context: Context, parts: AppParts, view: CatalogView, local: LocalAgent
) -> SavedView | None:
    """Restore the saved view, and follow the catalog from there.

    Returns:
        The saved view; None without a data directory.
    """
    saved = SavedView(context.data_dir, view, context.clock) if context.data_dir else None
    aliases = local.host.aliases

    async def follow() -> None:
        if saved is not None:
            with logged_errors("saved view"):
                await saved.load_catalog()
        aliases.is_loading = False
        await view.run()

    if saved is not None:
        aliases.is_loading = True
        parts.loop("saved view", saved.run)
        parts.problems(saved.problems)
    parts.loop("view", follow)
    parts.on_stop(lambda: view.hub.close(NotProposed("the agent is stopping")))
    return saved
