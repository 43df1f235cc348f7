// `poolctl web` adds this script to the console's page. It stores the proxy's secret, and sends it with each request to the proxy.
// It is served as it stands, so it is JavaScript with checked types.
{
  const NAME = "poolctl-web-secret";
  const given = document.currentScript?.dataset.secret;
  if (given) localStorage.setItem(NAME, given);

  /** @param {string | URL} url */
  const isProxy = url => new URL(url, location.href).origin === location.origin;
  const secret = () => localStorage.getItem(NAME) ?? "";

  const plainFetch = window.fetch.bind(window);
  window.fetch = (input, init) => {
    const request = new Request(input, init);
    if (isProxy(request.url)) request.headers.set(NAME, secret());
    return plainFetch(request);
  };

  const plainOpen = XMLHttpRequest.prototype.open;
  /**
   * @param {string} method
   * @param {string | URL} url
   */
  XMLHttpRequest.prototype.open = function (method, url) {
    plainOpen.call(this, method, url, true);
    if (isProxy(url)) this.setRequestHeader(NAME, secret());
  };
}
