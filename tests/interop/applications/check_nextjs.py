"""A production build of Next.js, with prerendered, dynamic and protected pages."""

from stage import Visitor, claim

FILES = {
    "package.json": "{}",
    "app/layout.js": "export default ({ children }) => <html><body>{children}</body></html>",
    "app/page.js": "export default () => <p>Home</p>",
    "app/other/page.js": "export default () => <p>Other</p>",
    "app/draft/page.js": """
        import { notFound } from 'next/navigation'
        export default () => notFound()""",
    "app/members/page.js": "export default () => <p>For members</p>",
    "app/staff/page.js": "export default () => <p>For staff</p>",
    "app/news/page.js": """
        import { readFileSync } from 'node:fs'
        export default () => <p>{readFileSync('news.txt', 'utf8')}</p>""",
    "app/account/page.js": """
        import { cookies } from 'next/headers'
        export default async () => <p>{`Hello ${(await cookies()).get('member')?.value ?? 'stranger'}`}</p>""",
    # What the manual suggests for on-demand revalidation.
    "app/api/publish/route.js": """
        import { revalidatePath } from 'next/cache'
        import { after } from 'next/server'
        export function POST () {
          revalidatePath('/news')
          after(() => fetch(`${process.env.CDN}/news*`, { method: 'PURGE' }))
          return new Response()
        }""",
    # The page itself is prerendered, and has `s-maxage`.
    "middleware.js": """
        export const config = { matcher: ['/members', '/staff'] }
        const isAllowed = request => request.nextUrl.pathname === '/staff'
          ? request.headers.get('authorization') === 'Bearer staff'
          : request.cookies.has('member')
        export default request => isAllowed(request) ? undefined : new Response('no', { status: 401 })""",
    "news.txt": "First edition",
}


def check_images(stage):
    target = "/_next/image?url=%2Fphoto.png&w=64&q=75"
    for accept, want, is_hit in [
        ("image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8", "image/webp", False),
        ("image/avif,image/webp,*/*", "image/webp", True),
        ("image/png,image/*;q=0.8", "image/png", False),
        ("image/webp;q=0,*/*", "image/png", True),
    ]:
        pages = Visitor(stage).visit_all(target, {"Accept": accept})
        holds = all((page.headers["content-type"], page.is_hit) == (want, is_hit) for page in pages)
        claim(f"{accept} gets {want}, as a {'hit' if is_hit else 'miss'}", holds, pages)


def check_not_found(stage):
    direct = Visitor(stage).send("/draft", address=f"127.0.0.1:{stage.port}")
    is_for_a_year = direct.status == 404 and "s-maxage=31536000" in direct.headers["cache-control"]
    claim("Next.js gives notFound() a year", is_for_a_year, direct)
    pages = Visitor(stage).visit_all("/draft")
    claim("the preset gives it a minute", all(0 < page.ttl <= 60 for page in pages), pages)


def check_authorization(stage):
    before = Visitor(stage).visit_all("/staff")
    claim("/staff needs Authorization", all(page.status == 401 for page in before), before)
    own = Visitor(stage).visit_all("/staff", {"Authorization": "Bearer staff"})
    claim("with it, staff get the page", all("For staff" in page.text for page in own), own)
    others = Visitor(stage).visit_all("/staff") + Visitor(stage).visit_all("/staff", {"Authorization": "Bearer no"})
    claim("and others still get 401", all(page.status == 401 for page in others), others)


def check(stage):
    for name, text in FILES.items():
        (stage.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (stage.folder / name).write_text(text)
    (stage.folder / "public").mkdir()
    stage.run("ffmpeg", "-f", "lavfi", "-i", "testsrc", "-frames:v", "1", "public/photo.png")
    stage.run("cp", "--archive", stage.packages / "next/node_modules", ".")  # its bundler refuses a link
    stage.run("node_modules/.bin/next", "build", NEXT_TELEMETRY_DISABLED="1")
    stage.start_cdn("nextjs")
    listen = ["-H", "127.0.0.1", "-p", str(stage.port)]
    stage.serve("node_modules/.bin/next", "start", *listen, CDN=f"http://{stage.site}", NEXT_TELEMETRY_DISABLED="1")
    stage.check_cached("/", "/news", "/other")
    check_images(stage)
    check_not_found(stage)
    flight = Visitor(stage).visit_all("/other", {"RSC": "1"})
    pages = Visitor(stage).visit_all("/other")
    are_apart = all("<html" not in page.text for page in flight) and all("<html" in page.text for page in pages)
    claim("a navigation and its page do not mix", are_apart, flight)

    for target, text in [("/account", "Hello anna"), ("/members", "For members")]:
        own, others = Visitor(stage, member="anna").visit_all(target), Visitor(stage).visit_all(target)
        claim(f"members get {target}", all(text in page.text for page in own), own)
        claim("and no one else does", all(text not in page.text for page in others), others)
    check_authorization(stage)

    (stage.folder / "news.txt").write_text("Second edition")
    Visitor(stage).send("/api/publish", {})
    stage.check_update("/news", "Second edition", "/other")
    stage.check_preset("nextjs")
