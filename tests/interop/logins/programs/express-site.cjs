// The site of frameworks.py on Express, with express-session, res.sendFile, res.download and express.static.
const fs = require('node:fs')
const express = require('express')
const session = require('express-session')

const app = express()
app.use('/static', express.static('static'))
app.use(express.urlencoded())
app.use(session({ secret: 'test', resave: false, saveUninitialized: false }))

app.get('/', (req, res) => {
  if (req.session.user) res.send(`Hello ${req.session.user}`)
  else res.sendFile('welcome.html', { root: '.' })
})
app.post('/login', (req, res) => {
  const { username, password } = req.body
  if (!process.env.USERS.split(' ').includes(username) || password !== process.env.PASSWORD) return res.sendStatus(403)
  req.session.user = username
  res.redirect('/')
})
app.post('/logout', (req, res) => req.session.destroy(() => res.redirect('/')))

app.use((req, res, next) => (req.session.user ? next() : res.sendStatus(401)))
app.get('/files', (req, res) => res.json(fs.readdirSync(`files/${req.session.user}`)))
app.get('/files/:name', (req, res) => res.download(req.params.name, { root: `files/${req.session.user}` }))
app.post('/save', (req, res) => {
  fs.writeFileSync(`files/${req.session.user}/note.txt`, req.body.text)
  res.redirect('/files')
})

app.listen(Number(process.argv[2]), '127.0.0.1')
