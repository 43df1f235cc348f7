import encodeQR from "qr";

/** Black on white in both themes, with the quiet zone of four modules that scanners expect. */
export default function QrCode({ text }: { text: string }) {
  return <img className="qr" alt="QR code" src={encodeQR(text, "data-url", { scale: 4, border: 4 })} />;
}
