// CommonJS, because `require` finds the packages in the target folder through NODE_PATH.
const js = require('@eslint/js')
const globals = require('globals')

module.exports = [
  js.configs.recommended,
  {
    languageOptions: { globals: { ...globals.browser, ...globals.node } },
    // Destructuring with a rest is the usual way to omit a property.
    rules: { 'no-unused-vars': ['error', { ignoreRestSiblings: true }] }
  }
]
