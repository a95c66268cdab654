// A function that guards a page: it lets in who knows the word.
export default {
  fetch(request) {
    if (request.headers.get("x-word") === "sesame") return fetch(request);
    return new Response("This page is for staff.", { status: 403 });
  },
};
