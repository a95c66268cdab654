// What a visitor does in a tab of the console, and sees there.

import fs from 'node:fs'

export class Screen {
  constructor (tab) {
    this.tab = tab
  }

  // A tab of this size; `dark`, `calm`: what the visitor prefers.
  static async open (chromium, url, { width = 1440, height = 900, scale = 1, dark = false, calm = false, like } = {}) {
    const screen = new Screen(await chromium.tab(like?.tab.context))
    await screen.resize(width, height, scale)
    await screen.prefer({ dark, calm })
    await screen.tab.send('Page.addScriptToEvaluateOnNewDocument', {
      source: "window.reports = []; document.addEventListener('securitypolicyviolation', one => reports.push(one.violatedDirective + ' ' + one.blockedURI))"
    })
    await screen.tab.open(url)
    return screen
  }

  resize (width, height, deviceScaleFactor = 1) {
    return this.tab.send('Emulation.setDeviceMetricsOverride', { width, height, deviceScaleFactor, mobile: false })
  }

  prefer ({ dark, calm }) {
    const features = [{ name: 'prefers-color-scheme', value: dark ? 'dark' : 'light' }, { name: 'prefers-reduced-motion', value: calm ? 'reduce' : 'no-preference' }]
    return this.tab.send('Emulation.setEmulatedMedia', { features })
  }

  see = expression => this.tab.evaluate(expression)
  becomes = (expression, patience) => this.tab.becomes(expression, patience)
  text = () => this.see('document.body.innerText')

  // Another page of the console, without loading it again.
  async go (page) {
    await this.see(`location.hash = ${JSON.stringify(page)}; 0`)
    await this.becomes(`document.querySelector('main').className === 'page-${page.split('/')[0]}'`)
  }

  // Clicks the button with this text, as soon as it is there and can be used: pages ignore clicks while they are busy.
  press (text) {
    const found = `[...document.querySelectorAll('button, summary, label')].find(one => one.checkVisibility() && !one.ariaDisabled && !one.disabled && !one.closest('[aria-busy]') && one.innerText.includes(${JSON.stringify(text)}))`
    return this.becomes(`{ const one = ${found}; one?.click(); Boolean(one) }`)
  }

  async key (key, code = key, text) {
    for (const type of ['keyDown', 'keyUp']) await this.tab.send('Input.dispatchKeyEvent', { type, key, code, text: type === 'keyDown' ? text : undefined })
  }

  async picture (file, options = {}) {
    const { data } = await this.tab.send('Page.captureScreenshot', { format: file.split('.').pop().replace('jpg', 'jpeg'), ...options })
    fs.writeFileSync(file, Buffer.from(data, 'base64'))
  }
}
