"""The browser of the tests."""


async def test_a_click_follows_a_button_that_moves_away(browser):
    page = """<button id=late hidden onclick="log.append('late')">a wide button</button>
        <button id=aimed onmouseover="late.hidden = false" onclick="log.append('aimed')">a</button>
        <p id=log></p>"""
    await browser.send("url", url=f"data:text/html,{page}")
    await browser.click("#aimed")
    assert await browser.text("#log") == "aimed"
