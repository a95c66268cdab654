// The sources of three sites. Each page links to the next of `pages`, and its script sets `window.isReady`.

const vite = {
  command: ['node_modules/.bin/vite', 'build'],
  output: 'dist',
  hasRouter: true,
  pages: [['/', 'Home'], ['/users/7', 'User 7'], ['/users/j.doe', 'User j.doe']],
  missingStatus: 200,
  files: {
    'vite.config.mjs': "export default { esbuild: { jsx: 'automatic' } }",
    'index.html': '<!doctype html><div id="root"></div><script type="module" src="/main.jsx"></script>',
    'user.jsx': `import { Link, useParams } from 'react-router'
      export default function User () { return <><h1>User {useParams().id}</h1><Link to="/users/j.doe">Next</Link></> }`,
    'main.jsx': `import { lazy } from 'react'
      import { createRoot } from 'react-dom/client'
      import { BrowserRouter, Link, Route, Routes } from 'react-router'
      const User = lazy(() => import('./user.jsx'))
      createRoot(document.querySelector('#root')).render(<BrowserRouter><Routes>
        <Route path="/" element={<><h1>Home</h1><Link to="/users/7">Next</Link></>} />
        <Route path="/users/:id" element={<User />} />
        <Route path="*" element={<h1>404</h1>} />
      </Routes></BrowserRouter>)
      window.isReady = true`
  }
}

const formatNextPage = (title, link) => `import Link from 'next/link'
  export default function Page () { return <><h1>${title}</h1><Link href="${link}">Next</Link></> }`

// The export has both `en.html` and a directory `en`.
const nextjs = {
  command: ['node_modules/.bin/next', 'build'],
  output: 'out',
  hasRouter: true,
  pages: [['/', 'Home'], ['/en', 'English'], ['/en/about', 'About']],
  missingStatus: 404,
  files: {
    'next.config.mjs': "export default { output: 'export' }",
    'app/layout.js': `'use client'
      import { useEffect } from 'react'
      export default function Layout ({ children }) {
        useEffect(() => { window.isReady = true })
        return <html><body>{children}</body></html>
      }`,
    'app/page.js': formatNextPage('Home', '/en'),
    'app/en/page.js': formatNextPage('English', '/en/about'),
    'app/en/about/page.js': formatNextPage('About', '/')
  }
}

const formatLayout = title => `<!doctype html><h1>${title}</h1>{{ .Content }}
  <script src="{{ (resources.Get "main.js" | fingerprint).RelPermalink }}"></script>`

const hugo = {
  command: ['hugo'],
  output: 'public',
  hasRouter: false,
  pages: [['/', 'Home'], ['/posts/', 'Posts'], ['/posts/first/', 'First']],
  missingStatus: 404,
  files: {
    'config.toml': 'baseURL = "/"',
    'assets/main.js': 'window.isReady = true',
    'layouts/_default/list.html': formatLayout('{{ .Title }}'),
    'layouts/_default/single.html': formatLayout('{{ .Title }}'),
    'layouts/404.html': formatLayout('404'),
    'content/_index.md': '---\ntitle: Home\n---\n[Next](/posts)',
    'content/posts/_index.md': '---\ntitle: Posts\n---\n[Next](first/)',
    'content/posts/first.md': '---\ntitle: First\n---\nText'
  }
}

export const PROJECTS = { vite, nextjs, hugo }
