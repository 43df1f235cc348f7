import { lazy, Suspense, useEffect, useState } from "react";
import { confirmBy } from "../api/confirmation.ts";

const ConfirmLoginDialog = lazy(() => import("./ConfirmLoginDialog.tsx"));

/** Opens the confirmation dialog on top of the page whenever a call needs it. */
export function ConfirmLogin() {
  const [question, setQuestion] = useState<{ resolve: (isConfirmed: boolean) => void }>();
  useEffect(() => {
    confirmBy(() => new Promise(resolve => setQuestion({ resolve })));
    return () => confirmBy(undefined);
  }, []);
  if (!question) return null;
  const end = (isConfirmed: boolean) => {
    setQuestion(undefined);
    question.resolve(isConfirmed);
  };
  return (
    <Suspense>
      <ConfirmLoginDialog onEnd={end} />
    </Suspense>
  );
}
