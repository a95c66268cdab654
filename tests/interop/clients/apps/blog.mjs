// A blog with the cookies and cache fields of WordPress and a caching plugin: pages for anonymous
// visitors may be cached and vary by cookie, those for known people may not be stored. With `plain`,
// as without the plugin, pages for anonymous visitors say nothing of caching.

import http from 'node:http'

const [port, plain] = process.argv.slice(2)
const posts = new Map([
  ['hello', { title: 'Hello world', published: true, comments: [] }],
  ['draft', { title: 'A secret draft', published: false, comments: [] }]
])
const PRIVATE = {
  Expires: 'Wed, 11 Jan 1984 05:00:00 GMT',
  'Cache-Control': 'no-cache, must-revalidate, max-age=0, no-store, private'
}
const SHARED = plain
  ? {}
  : { 'Cache-Control': 'max-age=0, s-maxage=300', Vary: 'Accept-Encoding, Cookie' }

const server = http.createServer(async (request, response) => {
  const site = `http://${request.headers.host}`
  const { pathname, searchParams } = new URL(request.url, site)
  const cookies = new Map((request.headers.cookie ?? '').split('; ').map(one => one.split('=')))
  const [user, author] = ['wordpress_logged_in', 'comment_author'].map(name => cookies.get(name))
  const visitor = { user, author }
  const form = new URLSearchParams(await body(request))
  const answer = (status, fields, text = '') => response.writeHead(status,
    { 'Content-Type': 'text/html; charset=utf-8', ...fields }).end(text)
  const forward = (path, ...cookies) =>
    answer(302, { ...PRIVATE, Location: site + path, 'Set-Cookie': cookies })

  if (pathname === '/wp-login.php') {
    if (request.method !== 'POST') {
      return answer(200, { ...PRIVATE, 'Set-Cookie': 'wordpress_test_cookie=1; path=/' },
        page(visitor, '<form method="post"><input name="log"><button type="submit">Log in'))
    }
    if (!cookies.has('wordpress_test_cookie')) return answer(400, PRIVATE, 'Cookies are blocked')
    return forward('/', `wordpress_logged_in=${form.get('log')}; path=/; HttpOnly`)
  }
  if (pathname === '/wp-comments-post.php') {
    const { comments } = posts.get(form.get('post'))
    comments.push({ author: form.get('author'), text: form.get('text'), approved: false })
    return forward(`/${form.get('post')}#comment`, `comment_author=${form.get('author')}; path=/`)
  }
  if (pathname === '/wp-admin/approve' && visitor.user) {
    for (const comment of posts.get(form.get('post')).comments) comment.approved = true
    return forward(`/${form.get('post')}`)
  }
  const known = visitor.user || visitor.author
  const fields = known ? PRIVATE : SHARED
  if (pathname === '/') {
    return answer(200, fields, page(visitor, [...posts].filter(([, post]) => post.published)
      .map(([name, post]) => `<a href="${site}/${name}">${post.title}</a>`).join('')))
  }
  const post = posts.get(pathname.slice(1))
  const preview = visitor.user && searchParams.get('preview') === 'true'
  if (!post?.published && !(post && preview)) return answer(404, fields, page(visitor, 'Not found'))
  return answer(200, fields, page(visitor, article(pathname.slice(1), post, visitor)))
})

const page = ({ user }, content) => `<!doctype html>
  <title>Blog</title><link rel="icon" href="data:,">
  <p>${user ? `Howdy, ${user}` : 'Welcome'}</p>${content}`

// A comment that waits for approval is shown to its author and to the blog's.
const article = (name, { title, comments }, { user, author }) => `<h1>${title}</h1>
  ${comments.filter(one => one.approved || user || one.author === author).map(one =>
    `<p>${one.author}: ${one.text}${one.approved ? '' : ' (not approved)'}</p>`).join('')}
  <form id="comment" method="post" action="/wp-comments-post.php">
    <input name="post" value="${name}"><input name="author"><input name="text">
    <button type="submit">Comment</button></form>
  <form id="approve" method="post" action="/wp-admin/approve"><input name="post" value="${name}">
    <button type="submit">Approve all</button></form>`

async function body (request) {
  let text = ''
  for await (const part of request.setEncoding('utf8')) text += part
  return text
}

server.listen(Number(port), '127.0.0.1')
