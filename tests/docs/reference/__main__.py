"""Write all generated references; `make docs` runs this."""

from tests.docs.reference import commands, http_api, man_page, mesh_settings, settings

GENERATORS = (commands, http_api, man_page, mesh_settings, settings)

if __name__ == "__main__":
    for generator in GENERATORS:
        generator.PAGE.write_text(generator.page(), encoding="utf-8")
