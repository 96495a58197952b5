/**
 * The root layout, which wraps every page.
 *
 * @module
 */

import type { Metadata } from "next";
import type { ReactNode } from "react";

export const metadata: Metadata = { title: "Reports" };

export default function Layout({ children }: { children: ReactNode }): ReactNode {
  return (
    <html lang="en">
      <body>
        <main>
          <h1>Reports</h1>
          {children}
        </main>
      </body>
    </html>
  );
}
