import { useState } from "react";
import { useUser } from "../../live/session.ts";
import { Select } from "../../ui/Form.tsx";
import type { Theme } from "../../ui/theme.ts";
import { setTheme, theme } from "../../ui/theme.ts";
import { Password, SecondFactor } from "./Login.tsx";
import { Sessions } from "./Sessions.tsx";

const THEMES = [
  { value: "", label: "System default" },
  { value: "light", label: "Light" },
  { value: "dark", label: "Dark" },
];

export function Account() {
  const user = useUser();

  const [look, setLook] = useState<Theme>(theme);
  return (
    <div className="two">
      <div>
        {user && (
          <section>
            <h2>Login</h2>
            {user.oidc ? (
              <p>Your identity provider manages your password and your role.</p>
            ) : (
              <div className="acts">
                <Password user={user} />
                <SecondFactor user={user} />
              </div>
            )}
          </section>
        )}
        <section>
          <h2>Login sessions</h2>
          <Sessions />
        </section>
      </div>
      <section>
        <Select
          label="Theme"
          options={THEMES}
          value={look}
          onChange={value => {
            setTheme(value as Theme);
            setLook(value as Theme);
          }}
        />
      </section>
    </div>
  );
}
